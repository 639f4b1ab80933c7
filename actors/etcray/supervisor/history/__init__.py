"""Keeps the requested number of history copies, one of them active.

`controller` observes the copies, and executes the decisions of the pure `history_plan`.
"""
