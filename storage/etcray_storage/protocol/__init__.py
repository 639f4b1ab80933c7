"""What all members must understand alike, and what gateways and clients share with them. It does no I/O.

types          the terms of the Raft paper and of etcd
commands       what gateways send to the state machine, and its answers
control        the records that a cluster keeps about itself in its log
versions       which commands and formats each cluster version has
wire           protobuf encoding by hand, for the most frequent messages of `etcray_storage.proto`
own_keys       the keys that etcray writes for itself, and what a receipt is
lock_holders   the value by which a client names its process in a lock or a permit
limits         the limits that several modules share
"""
