# etcray: pure
"""Converts the `cluster.json` of any release, so that its readers know one format.

A file is converted when it is read, and the next start stores the result. Earlier releases only lacked
fields, so the file's format number stays, and they can read the result.
"""

from __future__ import annotations

from typing import Any

from etcray_storage.protocol import versions


def converted(cluster: dict[str, Any]) -> dict[str, Any]:
    """Add each missing field whose meaning in an old cluster differs from the default of a new one. A value
    of the wrong type is left for the caller's decoder to refuse."""
    fields = {
        "transport": "direct",
        "is_ray_readable": cluster.get("withholds_secrets", False),
        "upkeep": {},  # no quota
        **cluster,
    }
    if isinstance(upkeep := fields["upkeep"], dict):
        fields["upkeep"] = {"cluster_version": versions.FIRST, **upkeep}
    if not fields.get("founders") and isinstance(members := fields.get("members"), list):
        # In a file without this field, the members are the founders.
        named = [member for member in members if isinstance(member, dict)]
        fields["founders"] = [{"id": member.get("id"), "name": member.get("name")} for member in named]
    return fields
