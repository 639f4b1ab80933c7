"""The Raft core: examples, recorded scenarios (`scripts`), properties and random networks."""
