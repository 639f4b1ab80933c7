"""Transfers between the copies of the history.

`peers` has the other copies and their messages. `copying` fetches the revisions that this copy lacks.
"""
