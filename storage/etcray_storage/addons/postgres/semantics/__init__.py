"""Translates a statement of the PostgreSQL port, so that DuckDB gives PostgreSQL's answer.

The rule
--------
A statement that PostgreSQL accepts gives PostgreSQL's rows, or an error. The manual lists the exceptions.

How it holds
------------
Every expression gets its PostgreSQL type, from the leaves up. A function, operator or cast that PostgreSQL
has passes only if a table lists it for the types of its arguments, with the DuckDB expression that computes
the same. So is a pattern, a format or a literal checked against the forms that both read alike. All else is
refused, so an omission causes an error and not a wrong answer.

What only DuckDB or etcray has is of the type `foreign`, and so is what is computed from it. PostgreSQL has no
answer there, so it is never refused. Nor is anything in a statement that reads the catalog.

The result is checked against the allow list like any other statement.

Modules
-------
    statements    queries and their FROM clauses: the columns that a name can refer to
    expressions   the type and the translation of each class of expression
    calls         functions and operators; `signatures` is their table
    values        typed expressions, templates, casts and literals
    documents     JSON operators
    patterns      regular expressions, SIMILAR TO, and the formats of `to_char`
"""
