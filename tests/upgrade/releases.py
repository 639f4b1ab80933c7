"""The released commits."""

from typing import Final

RELEASED: Final = "7ee6ab99"
"""Programs that follow its manual keep working, and its clusters are upgraded while they serve."""
RELEASED_VERSION: Final = "0.2.20270105212654+g7ee6ab99"

OLDER: Final = ("8399d82", "7824fbb", "2d906fa4", "e5b45ba8", "33fda989", "6bae7a63", "3668e8d9")
"""Oldest first. Only what they have stored is kept: their clusters are stopped for an upgrade."""


def declare_version(site, version):
    """Processes that have the directory `site` first on their path take this for etcray's version."""
    (site / "etcray.dist-info").mkdir(exist_ok=True)
    (site / "etcray.dist-info/METADATA").write_text(f"Name: etcray\nVersion: {version}\n")
