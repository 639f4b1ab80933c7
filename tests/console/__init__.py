"""The console in a real browser.

`browser` drives a headless Chromium, the one that Debian has; without one these tests are skipped. They do
what users do, with mouse and keyboard, and fail when a script of the page does, or when its security policy
had to forbid something.
"""
