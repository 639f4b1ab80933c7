"""The asyncio client. `.build/blocking_client.py` generates most of the blocking client from it."""
