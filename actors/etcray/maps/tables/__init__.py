"""Converts results to the rows of one table, and back to the same values.

schemas     the types of results, and how a job's schema widens (pure)
values      a result to its type and a plain copy
json_cells  a plain copy to JSON, for a column whose values have no narrower type in common
columns     plain copies to Arrow tables
"""
