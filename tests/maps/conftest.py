"""The clients and servers of the tests of objects."""

from tests.client.objects.conftest import etcd, gateway, kv, local, local_server, server, timed

__all__ = ["etcd", "gateway", "kv", "local", "local_server", "server", "timed"]
