"""Rewrite the generated pages of the manual, and the type of the launch's keywords."""

from tests.manual import launch_keywords
from tests.manual.reference import GENERATORS, REFERENCE, generate

launch_keywords.PATH.write_text(launch_keywords.source())
for name in GENERATORS:
    (REFERENCE / name).write_text(generate(name))
    print(f"wrote {REFERENCE / name}")
