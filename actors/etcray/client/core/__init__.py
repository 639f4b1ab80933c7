"""What the asyncio client and the blocking client share: requests, retries, HTTP/2, watch and lease logic."""
