"""Actor handles that work through Ray Client on a head without etcray.

Ray Client's server cannot import the actor's class there, and substitutes one whose methods take only
keywords. So a call with positional arguments is sent as a closure for `__ray_call__`, which the actor runs.
That does not work for coroutine methods: call those with keywords.
"""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any


def with_positional_arguments(handle: Any) -> Any:
    """Patches a `ClientActorHandle` in place. It remains an instance of that class, which Ray checks."""
    find_method = type(handle).__getattr__

    def get_method(self: Any, name: str) -> Any:
        method = find_method(self, name)

        def remote(*arguments: Any, **keywords: Any) -> Any:
            if not arguments:
                return method.remote(**keywords)

            def call(actor: Any) -> Any:
                return getattr(actor, name)(*arguments, **keywords)

            return find_method(self, "__ray_call__").remote(fn=call)

        return SimpleNamespace(remote=remote)

    handle.__class__ = type("ActorHandle", (type(handle),), {"__getattr__": get_method})
    return handle
