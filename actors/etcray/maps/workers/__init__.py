"""Runs the user's function in Ray's workers.

pool       Ray tasks or actors
actor      their entry points
task       computes some items, and commits or returns their results
arguments  serializes each item by itself
batches    divides the return value for a batch into results
causes     sends exceptions to the driver
printing   sends printed output to the driver
"""
