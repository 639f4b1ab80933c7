"""Decides which text runs for a user's statement, and whether it may run.

`preparing` applies the rewrites for PIVOT and of the query's `dialect`, and then checks the result, so the
text that runs is the text that was checked. `allow_list` is that check of the syntax tree, and `functions`
lists the functions that it accepts.
"""
