"""What is known about a history's revisions, without their rows. Unlike `history`, this needs no Arrow.

`extents` compares which revisions two copies have, and `timeline` finds those with a wrong time.
"""
