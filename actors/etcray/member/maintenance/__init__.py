"""Background work: flushing, compaction, disk space and alarms."""
