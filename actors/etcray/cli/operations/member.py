"""`etcray member ...`, `resize`, `move-leader` and `restart`. Each makes one change and prints its
progress."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import TYPE_CHECKING, Annotated, Any, Final

import typer

from etcray.cli.option_classes import Commands
from etcray.cli.options import Running, Target, duration_option
from etcray_storage.protocol.types import MemberId

if TYPE_CHECKING:
    from etcray.client import Client
    from etcray.cluster import Cluster, Teller
    from etcray.protocol.status import ClusterStatus, MemberReport

TITLES: Final = ("id", "status", "name", "peer URLs", "client URLs", "is learner", "is leader")

ClientUrls = Mapping[MemberId, tuple[str, ...]]
"""The client URLs of each member."""

Member = Annotated[str, typer.Argument(metavar="MEMBER", help="Member name or ID.", show_default=False)]

app = Commands()
member_app = Commands(help="Manage the members of a running cluster.", no_args_is_help=True)
app.add_typer(member_app, name="member")


@dataclass(frozen=True)
class MemberChangeOptions(Running):
    """The options of commands that change a running cluster's members."""

    timeout: Annotated[float, duration_option("--timeout", help="Timeout: 2m, 90s, or seconds.")] = 120.0

    @property
    def tell(self) -> Teller:
        """Prints progress, on standard error with `--json`."""
        return lambda step: typer.echo(step, err=self.json)


@dataclass(frozen=True)
class MemberRemovalOptions(Target, MemberChangeOptions):
    """The options of commands that may remove a member."""


@app.command()
def resize(
    nodes: Annotated[
        int, typer.Argument(metavar="N", help="Number of voting members: 1, 3, 5 or 7.", show_default=False)
    ],
    *,
    at: MemberRemovalOptions,
) -> None:
    """Resize a running cluster to N voting members. New members join as learners and are then promoted."""
    _show(at, lambda cluster: cluster.resize(nodes, timeout=at.timeout, tell=at.tell))


@app.command()
def move_leader(to: Member, *, at: MemberChangeOptions) -> None:
    """Transfer leadership to another member."""
    _show(at, lambda cluster: cluster.move_leader(to, timeout=at.timeout, tell=at.tell))


@member_app.command(name="list")
def list_members(*, at: Running) -> None:
    """List the members."""
    from etcray.cli.cluster import shortcut

    def with_urls(status: ClusterStatus, client: Client) -> tuple[ClusterStatus, ClientUrls]:
        listed = {MemberId(one.id): one.client_urls for one in client.members() if one.client_urls}
        return status, {member.id: member.client_urls for member in status.members} | listed

    if (found := shortcut.ask(at, with_urls)) is None:
        _show(at, lambda cluster: None)
    else:
        _print(at, *found)


@member_app.command()
def add(
    member_name: Annotated[
        str | None,
        typer.Argument(
            metavar="NAME", help="Name of the new member. Generated if omitted.", show_default=False
        ),
    ] = None,
    learner: Annotated[
        bool, typer.Option("--learner", help="Keep it as a learner (non-voting member).")
    ] = False,
    *,
    at: MemberChangeOptions,
) -> None:
    """Add a member as a learner, start it, and promote it once it has caught up."""
    _show(
        at, lambda cluster: cluster.add_member(member_name, learner=learner, timeout=at.timeout, tell=at.tell)
    )


@member_app.command()
def remove(which: Member, *, at: MemberRemovalOptions) -> None:
    """Remove a member and set its directory aside. A leader transfers leadership first."""
    _show(at, lambda cluster: cluster.remove_member(which, timeout=at.timeout, tell=at.tell))


@member_app.command()
def replace(
    which: Member,
    member_name: Annotated[
        str | None,
        typer.Argument(
            metavar="NAME", help="Name of the new member. Generated if omitted.", show_default=False
        ),
    ] = None,
    *,
    at: MemberRemovalOptions,
) -> None:
    """Replace a member: add a new one, and remove the old one once the new one is a voter."""
    _show(at, lambda cluster: cluster.replace_member(which, member_name, timeout=at.timeout, tell=at.tell))


@member_app.command()
def promote(which: Member, *, at: MemberChangeOptions) -> None:
    """Promote a learner to a voter once it has caught up."""
    _show(at, lambda cluster: cluster.promote_member(which, timeout=at.timeout, tell=at.tell))


@member_app.command()
def update(
    which: Member,
    peer_urls: Annotated[
        str, typer.Option("--peer-urls", help="Comma-separated peer URLs.", show_default=False)
    ],
    *,
    at: MemberChangeOptions,
) -> None:
    """Update the peer URLs in the member list. etcray does not use them to connect members."""
    _show(at, lambda cluster: cluster.update_member(which, peer_urls.split(","), timeout=at.timeout))


@app.command()
def restart(
    hold_cluster_version: Annotated[
        bool,
        typer.Option(
            "--hold-cluster-version",
            help="Do not raise the cluster version, so that a rollback stays possible.",
        ),
    ] = False,
    *,
    at: MemberChangeOptions,
) -> None:
    """Do a rolling restart of all processes, for example to upgrade, while the cluster serves clients.

    Install the new version on every machine first. The timeout applies to each process.
    """
    _show(
        at,
        lambda cluster: cluster.restart(
            timeout=at.timeout, tell=at.tell, hold_cluster_version=hold_cluster_version
        ),
    )


def _show(at: Running, change: Callable[[Cluster], object]) -> None:
    """Apply `change`, then print the members."""
    with at.connected() as cluster:
        change(cluster)
        status = cluster.status()
        urls = cluster.client_urls(status)
    _print(at, status, urls)


def _print(at: Running, status: ClusterStatus, urls: ClientUrls) -> None:
    from etcray.cli.output import columns

    members = sorted(status.members, key=lambda member: member.id)
    at.answer(
        {"name": status.name, "members": [_as_json(status, member, urls) for member in members]},
        columns([TITLES, *(_cells(status, member, urls) for member in members)]),
    )


def _cells(status: ClusterStatus, member: MemberReport, urls: ClientUrls) -> tuple[str, ...]:
    return (
        f"{member.id:x}",
        "started" if member.client_urls else "unstarted",
        member.name,
        ",".join(member.peer_urls),
        ",".join(urls[member.id]),
        str(member.learner).lower(),
        str(member.id == status.leader).lower(),
    )


def _as_json(status: ClusterStatus, member: MemberReport, urls: ClientUrls) -> dict[str, Any]:
    return {
        "id": f"{member.id:x}",
        "name": member.name,
        "phase": member.phase,
        "is_learner": member.learner,
        "is_leader": member.id == status.leader,
        "peer_urls": member.peer_urls,
        "client_urls": urls[member.id],
        "ray_node": member.ray_node,
        "data_directory": member.data_directory,
    }
