"""The history: replication from the members, the actor that stores and queries it, and its clients."""
