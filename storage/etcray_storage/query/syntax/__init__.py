"""Reads the text and the syntax tree of a statement. Nothing here runs a statement.

`sql_tokens` is the lexer, for the changes that must be made before DuckDB parses the text. `pivots` uses it
to list the columns of a PIVOT. `references` walks DuckDB's syntax tree, and finds the revisions and times
that a statement asks for.
"""
