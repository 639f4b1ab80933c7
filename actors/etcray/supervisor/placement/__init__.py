"""Decides on which Ray node each actor runs.

`machines` lists the nodes, `matching` compares them with pins and options, and `spread` balances members over
nodes and zones. `locating` follows a data directory, which `disks` searches for. `autoscaling` requests
nodes. `presence` tells which of the listed nodes are there."""
