"""The released commits, oldest first, by the way in which their clusters are upgraded."""

from typing import Final

STOPPED: Final = ("8399d82", "7824fbb", "2d906fa4")
"""`etcray restart` refuses these. They are upgraded with `down` and `up`."""

ROLLING: Final = ("e5b45ba8", "33fda989", "6bae7a63", "3668e8d9")
PREVIOUS: Final = ROLLING[-1]


def declare_version(site, version):
    """Processes that have the directory `site` first on their path take this for etcray's version."""
    (site / "etcray.dist-info").mkdir(exist_ok=True)
    (site / "etcray.dist-info/METADATA").write_text(f"Name: etcray\nVersion: {version}\n")
