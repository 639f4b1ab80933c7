"""Makes `import ray` cheaper in every Python process of a CI run, which starts thousands of them.

Ray imports some libraries that it hardly ever uses. Here it gets stand-ins, which import them on first use.
All other code gets the libraries themselves.
"""

import gc
import sys
from importlib import import_module
from importlib.machinery import ModuleSpec, PathFinder, SourceFileLoader
from types import ModuleType

RARELY_USED = ("requests", "wcwidth", "yaml")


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
            if was_collecting:
                gc.enable()


class RayFinder:
    @staticmethod
    def find_spec(name: str, path: object = None, target: object = None) -> ModuleSpec | None:
        spec = PathFinder.find_spec(name) if name == "ray" else None
        if spec is not None and spec.origin is not None:
            spec.loader = RayLoader(name, spec.origin)
        return spec


sys.meta_path.insert(sys.meta_path.index(PathFinder), RayFinder)
