"""Tells whether code and items are the same as in an earlier run, and the same in a worker as in the driver.

fingerprints  hashes of functions and items
declarations  the docstrings, annotations and special attributes that are part of those hashes
format1       the hashes that jobs of format 1 have stored
sources       compares the user's modules in the driver and in a worker
"""
