"""The released commits."""

from typing import Final

RELEASED: Final = "6536c051"
"""Programs that follow its manual keep working, and its clusters are upgraded while they serve."""
RELEASED_VERSION: Final = "0.3.20270109101221+g6536c051"
RELEASED_CLUSTER_VERSION: Final = 11
UNUSED_FIELD: Final = "is_assessed"
"""It is gone from `ClusterStatus`. The release sends it by name, and neither reads nor documents it."""

OLDER: Final = ("8399d82", "7824fbb", "2d906fa4", "e5b45ba8", "33fda989", "6bae7a63", "3668e8d9", "7ee6ab99")
"""Oldest first. Only what they have stored is kept: their clusters are stopped for an upgrade."""
NEWEST_OLDER_VERSION: Final = "0.2.20270105212654+g7ee6ab99"


def declare_version(site, version):
    """Processes that have the directory `site` first on their path take this for etcray's version."""
    (site / "etcray.dist-info").mkdir(exist_ok=True)
    (site / "etcray.dist-info/METADATA").write_text(f"Name: etcray\nVersion: {version}\n")
