"""The path of a write: `calls` proposes it, `driver` logs and replicates it, `applier` applies it."""
