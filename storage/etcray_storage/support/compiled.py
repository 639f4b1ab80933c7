"""Whether this installation has its fastest modules compiled.

The same sources run both ways, with the same results. `.build/compiled.py` compiles them for a wheel.
"""

from __future__ import annotations

from etcray_storage.protocol import wire


def is_compiled() -> bool:
    """Either all compilable modules are compiled, or none is."""
    return not wire.__file__.endswith(".py")
