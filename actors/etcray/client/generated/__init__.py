"""The blocking client, generated from `client.aio` by `.build/blocking_client.py`. Do not edit it."""
