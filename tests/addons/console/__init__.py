"""The console in a real browser.

`browser` drives Debian's headless Chromium; without it these tests are skipped. They use the mouse and the
keyboard as a user would, and fail on any script error or violation of the content security policy.
"""
