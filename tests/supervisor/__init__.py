"""The supervisor's logic: actor life cycle, placement, reconciliation and status reports."""
