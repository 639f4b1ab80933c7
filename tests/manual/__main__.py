"""Rewrite the generated pages of the manual."""

from tests.manual.reference import GENERATORS, REFERENCE, generate

for name in GENERATORS:
    (REFERENCE / name).write_text(generate(name))
    print(f"wrote {REFERENCE / name}")
