"""The blocking and the asyncio client, with the same tests, against a real etcd and an etcray gateway."""
