"""Runs the user's function in Ray's workers.

pool       Ray tasks or actors
shortage   says which resource they wait for
actor      their entry points
host       the actor that keeps a queue's worker running
task       computes some items, and commits or returns their results
calling    makes one call, plain or async, within its time limit
pacing     the rule that spaces the calls of a job with a rate (pure)
pacer      the actor that applies it, and the workers' side of it
arguments  serializes each item by itself
batches    divides the return value for a batch into results
trial      loads the function once, before results are discarded
causes     sends exceptions to the driver
traces     tells the driver whether a task has started, and why its process ended
printing   sends printed output to the driver
"""
