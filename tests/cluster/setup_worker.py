"""Replaces Ray's script of this name, by which a raylet recognises it.

Ray's script imports all of Ray, applies a runtime environment and execs the worker, which imports Ray again.
This one saves the first import if the environment only sets variables. It passes all others to Ray's script.
"""

import argparse
import json
import os
import sys
from importlib.util import find_spec


def main() -> None:
    parser = argparse.ArgumentParser(allow_abbrev=False)
    parser.add_argument("--serialized-runtime-env-context", dest="context", default="{}")
    parser.add_argument("--language")
    options, worker = parser.parse_known_args()
    context = json.loads(options.context)
    python, variables = context.pop("py_executable", None), context.pop("env_vars", {})
    needs_expansion = any("$" in value for value in variables.values())
    if python == sys.executable and not needs_expansion and not any(context.values()):
        os.execve(python, [python, *worker], os.environ | variables)
    original = f"{os.path.dirname(find_spec('ray').origin)}/_private/workers/setup_worker.py"
    os.execv(sys.executable, [sys.executable, original, *sys.argv[1:]])


if __name__ == "__main__":
    main()
