"""Keeps the member actors, the replicated member list and the operator's goals in agreement.

`controller` gathers the observed state (`supervisor.facts`), and executes the steps that the pure
`reconciler` chooses. `forecast` runs the reconciler for dry runs.
"""
