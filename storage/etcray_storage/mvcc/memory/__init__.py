"""The key index, the value cache and the reads that use them."""
