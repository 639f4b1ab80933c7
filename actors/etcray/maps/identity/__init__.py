"""Tells whether code and items are the same as in an earlier run, and the same in a worker as in the driver.

The hash of the code follows four rules, of which an earlier one wins:

1. It never stops a job by failing. What it cannot handle is left out.
2. An unchanged program has the same hash in every process, and with other versions of its libraries. So it
   covers what the user wrote, and neither a library's classes nor the state of their instances.
3. What is left out is named when a job begins, if it could change the results.
4. If a worker has another value than the one that the driver hashed, the job stops.

fingerprints  hashes an object graph, and so the items
hashed_names  the names under which etcray's own modules count in an item
code          the hash of the code (rules 1 to 3)
owners        tells the user's code from that of libraries
declarations  reads what the user has declared in a class or an annotation
statements    reads how a global is defined, and whether it differs with each import
imported      compares the values that a worker imports with the driver's (rule 4)
sources       reads the user's modules, and compares their files in the driver and in a worker
"""
