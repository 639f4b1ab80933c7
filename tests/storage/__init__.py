"""The log, the MVCC store and the state machine, including crashes and damaged files."""
