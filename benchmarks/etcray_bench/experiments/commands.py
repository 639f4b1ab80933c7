"""The former entry point of `etcray experiment`. Nothing in the source imports it.

An editable installation keeps the entry points that it was installed with, so it still names this module
after a `git pull`.
"""

from importlib import import_module

experiment_app = import_module("etcray_bench.commands.experiment").experiment_app
