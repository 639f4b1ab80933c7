"""Begins a run in three steps: gather facts, decide, and act. Only the last step changes anything.

only_driver   waits for another driver of the job
inputs        the items of a run, with their keys or hashes
facts         what the call, the store and the folder say (pure)
gathering     reads those facts
deciding      resume, begin, restart or refuse (pure)
wording       the error for each reason to refuse (pure)
jobs          runs the three steps, and acts on the decision
opened        a job that belongs to one run
moving        copies results from the store, from format 3 or from another folder
admitting     checks and records items before they run, also those that a stream gives later
"""
