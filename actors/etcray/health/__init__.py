"""Decides what is wrong with a cluster. The result is one list of `Condition`s, the worst first.

`etcray status` and its exit code, `up`, `top`, `/readyz`, the metrics and the console show that list, and
decide nothing themselves. So do the older fields of the status, such as `ready` and `quorum_warning`.

    kinds         every kind of condition, with its severity and its default advice
    alarms        rules for etcd's alarms, for the disks and quotas that will raise one, and for memory
    rules         the other rules that need only the answers of the members and the history
    supervised    the list as the supervisor sees it, and the status fields that follow from it
    unsupervised  the list as a gateway sees it while the supervisor does not answer
    matching      each follower's match index and lag, for both
    starting      replaces the alarms that only mean that an answer has not come yet
    timeline      adds since when each condition holds
    causes        which kind of condition explains which
    advice        which advice fits which state
    diagnosis     what an operator reads first: whether the store serves, the root cause, and one next step

All of it is pure. What an observer cannot check is the condition `Unknown`.

Adding a condition
------------------
1. Put the fact into the status that its actor reports, with a default.
2. Declare the kind in `kinds`, and yield it from the rule for that actor: `rules.of_members`,
   `rules.of_copy`, or one in `supervised` if only the supervisor can know it.
3. If another condition can explain it, add it to `causes`. If its advice stops a member or needs a quorum,
   add it to `advice`.
4. Add a row to `tests/health/failures.py`, and run `python -m tests.manual`.
"""
