"""Dictionaries, counters, semaphores, barriers, queues, actor state and `Cluster.map`."""
