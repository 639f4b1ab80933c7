"""The specs of clusters whose members are all in one folder."""

from __future__ import annotations

from pathlib import Path

from etcray.protocol.spec import (
    ClusterSpec,
    MemberSpec,
    Timing,
    as_founders,
    derive_cluster_id,
    derive_member_id,
)


def make_spec(directory: Path, nodes: int, timing: Timing) -> ClusterSpec:
    names = [f"m{number}" for number in range(1, nodes + 1)]
    members = tuple(member_spec(directory, name) for name in names)
    return ClusterSpec(
        name="test",
        token="token",
        cluster_id=derive_cluster_id("test", "token"),
        members=members,
        founders=as_founders(members),
        gateways=(),
        timing=timing,
    )


def member_spec(directory: Path, name: str, *, joining: bool = False) -> MemberSpec:
    member_id = derive_member_id("test", "token", name)
    return MemberSpec(id=member_id, name=name, data_directory=str(directory / name), joining=joining)
