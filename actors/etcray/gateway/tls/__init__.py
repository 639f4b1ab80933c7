"""The gateway's certificates: creating, loading, checking and reloading them."""
