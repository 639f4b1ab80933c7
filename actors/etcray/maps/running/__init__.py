"""The driver's loop.

driver    reads ahead, sizes batches by their duration, retries items, and yields results
outputs   gets the results from the store, or writes them to files
draining  `Cluster.drain`, which runs the same workers over a queue
workers   `Cluster.start_workers`, whose actors keep running
"""
