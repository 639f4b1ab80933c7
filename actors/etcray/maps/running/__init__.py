"""The driver's loop.

driver    reads ahead, sizes batches by their duration, retries items, and yields results
outputs   gets the results from the store, or writes them to files
workers   `Cluster.start_workers` and `Cluster.drain`, whose actors work on a queue
draining  serves a `Cluster.drain` that was started with the previous release
"""
