"""Small helpers that know nothing of keys or revisions. `etcray` uses them too."""
