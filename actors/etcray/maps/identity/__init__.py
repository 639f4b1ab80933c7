"""Tells whether code and items are the same as in an earlier run, and the same in a worker as in the driver.

Of these rules, the first that applies wins:

1. A result is reused only if all that was sent to the workers is the same, the state of objects included.
2. Nothing is discarded on a guess. An upgrade of a library can change the state of its objects, so that state
   has a hash of its own, and a run in which only that hash differs is refused.
3. A first run stops only if a setting differs in the workers. Times, arrays and computed floats are none.
4. An unchanged program resumes.

fingerprints  hashes an object graph, and so the items
hashed_names  the names under which etcray's own modules count in an item
code          the hash of the code: what the user wrote, and data
state         the hash of the state: the same, with all that libraries' objects hold (rules 1 and 2)
owners        tells the user's code from that of libraries
declarations  reads what the user has declared in a class or an annotation
imported      compares the settings that a worker imports with the driver's (rule 3)
varying       finds the globals that differ with each import, such as a run's ID (rules 3 and 4)
sources       reads the user's modules, and compares their files in the driver and in a worker
"""
