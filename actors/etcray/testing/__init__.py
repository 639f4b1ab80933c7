"""A store for tests: the real gateway and one real member in the test's process, without Ray.

    def test_put(etcray_server):                    # a fixture of pytest; or `with LocalServer() as server:`
        etcray_server.client().put("/a", "1")

Requests take the same path as in a cluster, through Raft, the log and DuckDB, with function calls in place of
Ray's. The history, which SQL needs, is an option. There is no supervisor, and no `map`.

    server        `LocalServer`, the only public name
    plugin        the fixture
    history       the optional history
    gateway       a gateway on a thread of its own, over any links to members
    loop_thread   that thread
    specs         the spec of a cluster in one folder

etcray's own tests build their clusters of several members from the last three.

pytest imports this package in every project that has etcray installed, so it loads `LocalServer` late.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

__all__ = ["LocalServer"]

if TYPE_CHECKING:
    from etcray.testing.server import LocalServer
else:

    def __getattr__(name: str) -> object:
        if name == "LocalServer":
            from etcray.testing.server import LocalServer

            return LocalServer
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
