"""The folder of a job with `storage`, which is the record of that job.

folders  the names and bytes of files, on a disk or in an object store
files    the format of a file, and which file has which result
writer   commits, merges and deletes results for one run
"""
