"""Makes Ray start more cheaply in every Python process of a CI run, which starts thousands of them.

- Ray imports some libraries that it hardly ever uses. Here it gets stand-ins, which import them on first use.
  All other code gets the libraries themselves.
- For a worker with a runtime environment, Ray's `setup_worker.py` imports all of Ray and then execs the
  worker, which imports it again. The first import is skipped if the environment only sets variables.

With CI_STOCK_RAY=1 this file does nothing.
"""

import gc
import os
import sys
from importlib import import_module
from importlib.machinery import ModuleSpec, PathFinder, SourceFileLoader
from types import ModuleType

RARELY_USED = ("requests", "wcwidth", "yaml")
THEIR_IMPORTERS = ("ray", "ray._common.usage.usage_lib")
"""Every process that connects to Ray imports the second one."""


class StandIn(ModuleType):
    def __getattr__(self, name: str) -> object:
        self.withdraw()
        return getattr(import_module(self.__name__), name)

    def withdraw(self) -> None:
        if sys.modules.get(self.__name__) is self:
            del sys.modules[self.__name__]


class RayLoader(SourceFileLoader):
    def exec_module(self, module: ModuleType) -> None:
        stand_ins = {name: StandIn(name) for name in RARELY_USED if name not in sys.modules}
        sys.modules.update(stand_ins)
        was_collecting = gc.isenabled()
        gc.disable()  # an import makes many objects and little garbage
        try:
            super().exec_module(module)
        finally:
            for stand_in in stand_ins.values():
                stand_in.withdraw()
            if module.__name__ == "ray":
                gc.freeze()  # or the next collections would each look at all of those objects
            if was_collecting:
                gc.enable()


class RayFinder:
    @staticmethod
    def find_spec(name: str, path: list[str] | None = None, target: object = None) -> ModuleSpec | None:
        spec = PathFinder.find_spec(name, path) if name in THEIR_IMPORTERS else None
        if spec is not None and spec.origin is not None:
            spec.loader = RayLoader(name, spec.origin)
        return spec


def exec_worker_if_plain(arguments: list[str]) -> None:
    import argparse
    import json

    parser = argparse.ArgumentParser(allow_abbrev=False)
    parser.add_argument("--serialized-runtime-env-context", dest="context", default="{}")
    parser.add_argument("--language")
    options, worker = parser.parse_known_args(arguments)
    context = json.loads(options.context)
    python, variables = context.pop("py_executable", None), context.pop("env_vars", {})
    needs_expansion = any("$" in value for value in variables.values())
    if python == sys.executable and not needs_expansion and not any(context.values()):
        os.execve(python, [python, *worker], os.environ | variables)


if not os.environ.get("CI_STOCK_RAY"):
    if sys.argv[0].endswith("/ray/_private/workers/setup_worker.py"):
        exec_worker_if_plain(sys.argv[1:])
    sys.meta_path.insert(sys.meta_path.index(PathFinder), RayFinder)
