"""Keeps actor classes loadable by other versions of etcray.

Ray stores a pickle of each actor's class, which refers to every method by name, including private ones. It
loads that pickle for each handle, and when it restarts the supervisor. During an upgrade or a rollback
another version does the loading. If that version lacks one of the names, Ray substitutes a class whose
methods take no positional arguments and cannot run.

Classes from `portable` name no method, so a method may be renamed unless the previous release calls it.
"""

from __future__ import annotations

import inspect
from collections.abc import Callable
from functools import partial
from importlib import import_module
from typing import Any


def portable(actor_class: type[Any], prepare: Callable[[type[Any]], None]) -> type[Any]:
    """Return a subclass whose pickle names only `actor_class`. It looks each method up when it is called.

    `prepare` is called with the class before an instance is made, if the loading version has that function.
    Its module must exist in every version."""
    module, function = prepare.__module__, prepare.__name__
    methods = inspect.getmembers(actor_class, inspect.isfunction)
    namespace = {name: _forwarder(actor_class, name, method) for name, method in methods}

    def create(cls: type[Any]) -> Any:
        # By name, because the version that loads this class may lack the function.
        found = getattr(import_module(module), function, None)
        if found is not None:
            found(cls)
        return object.__new__(cls)

    # Not `__init__`, for whose arguments Ray sets up its serializers. Ray would take a plain function for a
    # method of the actor.
    namespace["__new__"] = staticmethod(partial(create))
    return type(actor_class.__name__, (actor_class,), {**namespace, "__module__": actor_class.__module__})


def _forwarder(actor_class: type[Any], name: str, method: Any) -> Any:
    def call(self: Any, *arguments: Any, **keywords: Any) -> Any:
        return getattr(actor_class, name)(self, *arguments, **keywords)

    async def call_async(self: Any, *arguments: Any, **keywords: Any) -> Any:
        return await getattr(actor_class, name)(self, *arguments, **keywords)

    forwarder = call_async if inspect.iscoroutinefunction(method) else call
    forwarder.__name__ = name
    # The options of `ray.method`. `functools.wraps` would add a reference to the method.
    forwarder.__dict__.update({key: value for key, value in vars(method).items() if key.startswith("__ray_")})
    return forwarder
