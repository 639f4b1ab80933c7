"""Transfers between the copies of the history.

`peers` has the other copies and their messages, and `peer_link` carries and encrypts the calls. `copying`
fetches the revisions that this copy lacks.
"""
