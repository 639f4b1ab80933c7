"""Keeps the member actors, the replicated member list and the operator's goals in agreement.

`controller` gathers the `facts` and executes the steps that the pure `reconciler` chooses. `forecast` runs
the reconciler for dry runs. `minimum_state` keeps an outdated copy of a disk from voting."""
