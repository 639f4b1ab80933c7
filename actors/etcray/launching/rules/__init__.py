"""The second step of a start: `deciding` turns the facts into a decision, without any I/O.

A decision has typed reasons, for which `wording` has the sentences.
"""
