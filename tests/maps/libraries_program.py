"""Hashes installed libraries as if they were the user's own code, and prints the hashes as JSON.

The first argument is how many functions and classes are hashed at once, and the others name packages.
"""

import importlib
import json
import os
import re
import sys
from types import FunctionType

from etcray.maps.identity import code, imported, sources


def main(size, packages):
    folders = tuple(importlib.import_module(one).__path__[0] + os.sep for one in packages)
    is_installed = sources.is_installed
    sources.is_installed = lambda path: not path.startswith(folders) and is_installed(path)
    things = [
        (f"{name}.{key}", one)
        for name, module in sorted(sys.modules.items())
        if name.partition(".")[0] in packages
        for key, one in sorted(vars(module).items())
        if issubclass(type(one), FunctionType | type) and one.__module__ == name
    ]
    hashes, codes = {}, []
    for at in range(0, len(things), size):
        some = dict(things[at : at + size])
        # A pattern may have the order of a set. A job would find that out by importing its module again.
        patterns = [name for name, one in code.of_code(some).singles.items() if type(one) is re.Pattern]
        codes.append(code.of_code(some, dict.fromkeys(patterns, b"same")))
        hashes |= {**codes[-1].parts, f"all from {things[at][0]}": codes[-1].digest}
    hashes |= {
        f"value {place}": b"".join(one).hex() for place, one in imported.values_of(codes).digests.items()
    }
    print(json.dumps(hashes))


if __name__ == "__main__":
    main(int(sys.argv[1]), sys.argv[2:])
