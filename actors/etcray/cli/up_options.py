"""What `etcray up` may be told, and what a launch makes of it. `launching` has the meaning of each option."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import TYPE_CHECKING, Annotated, Any, TypeVar

import typer

from etcray.cli.option_classes import Options
from etcray.cli.options import Address, DataDirectory, Name
from etcray.errors import OptionsError
from etcray.quantities import (
    Limit,
    parse_bytes,
    parse_count,
    parse_limit,
    parse_seconds,
    show_bytes,
    show_seconds,
)
from etcray_storage.limits import HISTORY_UNREAD_BYTES_MAX, HISTORY_UNREAD_SECONDS_MAX

if TYPE_CHECKING:
    from etcray.launching.history_options import BackupOptions
    from etcray.launching.options import LaunchOptions
    from etcray.launching.restoring import BackupMoment

ValueT = TypeVar("ValueT")


def _option(metavar: str | None, text: str | None, *names: str, hidden: bool = False) -> Any:
    """Named as its field is, unless there are `names`. None: it was not said."""
    return typer.Option(None, *names, metavar=metavar, help=text, show_default=False, hidden=hidden)


@dataclass(frozen=True)
class Launch(Options):
    """By the names of `LaunchOptions`. The numbers of `tune` are those of `etcray.tuning`."""

    nodes: int | None = _option(None, "Members: 1, 3, 5 or 7. Default: as stored, or 3.")
    gateways: int | None = _option(
        None,
        "Gateways, on consecutive ports; in a joined Ray cluster on so many of its machines at most. "
        "Default: one, or one on each machine.",
    )
    name: Name = "default"
    data_dir: DataDirectory = "./etcray-data"
    address: Address = None
    listen: str | None = _option(
        "HOST:PORT",
        "Of the first gateway. Default: 127.0.0.1:2379, or in a joined Ray cluster port 2379 of each "
        "machine's own address; :PORT changes the port alone.",
    )
    advertise_client_urls: str | None = _option(
        "URL,...", "What clients are told, gateway by gateway. Default: where this Ray's machines reach them."
    )
    replace_after: float | None = _option(
        "SECONDS", "Replace a member whose Ray node is gone for so long; 0: never. Default: as stored, or 60."
    )
    history: Annotated[
        bool,
        typer.Option(
            "--history/--no-history",
            help="Keep all revisions for SQL. Each member keeps what is compacted before the history has "
            f"read it: for {show_seconds(HISTORY_UNREAD_SECONDS_MAX)}, up to "
            f"{show_bytes(HISTORY_UNREAD_BYTES_MAX)}.",
        ),
    ] = True
    audit: str | None = _option(
        "BYTES",
        "Note who asks the gateways for what, in the table requests, and keep the newest: 256M, 10G, or "
        "off. Default: as stored, or off.",
    )
    quota_backend_bytes: str | None = _option(
        None,
        "Keys may take so much of a member's disk, then puts are refused: 8G, or off. Default: as "
        "stored, or 2G.",
    )
    auto_compaction_mode: str | None = _option(
        "[periodic|revision]", "What --auto-compaction-retention counts. Default: periodic."
    )
    auto_compaction_retention: str | None = _option(
        None,
        "Compact what is older: 1h30m, or a number of hours; or all but so many revisions; 0: never. "
        "SQL keeps what is compacted. Default: as stored, or 0.",
    )
    dashboard: Annotated[bool, typer.Option("--dashboard", help="With Ray's dashboard.")] = False
    durability: str | None = _option(
        "[synced|written]",
        "An acknowledged write is on the disks of a majority, or only handed to their operating "
        "systems: a power loss can lose it then. Default: as stored, or synced.",
    )
    transport: str | None = _option(
        "[ray|direct]",
        "What carries messages between the actors: Ray's actor calls, which need no port beside Ray's, or "
        "sockets of their own, which are faster. Default: as stored, or ray.",
    )
    gateways_in: str | None = _option(
        "[actors|members]", "Without effect: gateways run beside members.", hidden=True
    )
    tune: list[str] | None = _option(
        "NAME=VALUE",
        "A number for experiments; may be repeated. Names: gateway_batches_in_flight, "
        "gateway_batch_requests, gateway_batch_bytes, gateway_read_batches_in_flight, "
        "gateway_read_batch_requests, appends_in_flight, append_bytes. Default: as stored.",
    )
    heartbeat_interval: int | None = _option(
        "MILLISECONDS",
        "How often followers hear the leader. More where members are far apart. Default: as stored, or 100.",
    )
    election_timeout: int | None = _option(
        "MILLISECONDS",
        "A leader that is silent for longer is replaced; at least five heartbeats. `etcray logs` says "
        "why the leader changed. Default: as stored, or 600.",
    )
    from_snapshot: str | None = _option(
        "FILE",
        "Begin a new cluster with what `etcdctl snapshot save` saved, or with an etcd's member/snap/db.",
    )
    members_on: str | None = _option(
        "NODE,...",
        "Ray nodes that may have members: names, addresses, labels as KEY=VALUE, or resources. Default: "
        "as stored, or any.",
    )
    gateways_on: str | None = _option("NODE,...", "As --members-on, for gateways.")
    zone_label: str | None = _option(
        "KEY",
        "The label of Ray nodes that names their zone: members are spread over zones first. Default: as "
        "stored, or Ray's own, ray.io/availability-zone.",
    )
    leader_on: str | None = _option(
        "NODE,...", "As --members-on: one of the members there leads, as long as any serves."
    )
    replicas: int | None = _option(
        "N",
        "So many members more, without a vote: they answer serializable reads of clients on their "
        "machines. Default: as stored, or 0.",
    )


@dataclass(frozen=True)
class Kept(Options):
    """Of the history, of its backups, and below prefixes."""

    history_retention_age: str | None = _option(
        None,
        "Keep what is younger: 90d, 12h, 30m, 45s; off: of any age. Default: as stored, or off; so are "
        "the next two.",
    )
    history_retention_revisions: str | None = _option(None, "Keep so many revisions, or off.")
    history_retention_bytes: str | None = _option(None, "Keep so much: 500M, 20G, or off.")
    quota_prefix: list[str] | None = _option(
        "PREFIX=SIZE",
        "Keys below it may take so much, with values: /jobs/=500M, or /jobs/=off; may be repeated. "
        "Default: as stored.",
    )
    from_backup: str | None = _option(
        "DIR",
        "Begin a new cluster with what `etcray backup` saved: the newest, or as of --at, --at-revision.",
    )
    at: str | None = _option("TIME", "As the cluster was then: '2026-12-20 11:55'.")
    at_revision: int | None = _option("REVISION", "As it was at this revision.")
    backup_dir: str | None = _option(
        "DIR",
        "Back up the history there, on its machine, again and again; off: no more. Default: as stored, "
        "or off.",
    )
    backup_every: str | None = _option(None, "How often: 15m, 1h, 1d. Default: as stored, or 1h.")
    backup_keep: str | None = _option(None, "So many backups stay, or off: all. Default: as stored, or 24.")

    @property
    def retention(self) -> dict[str, Any]:
        """As a launch takes it. Raises OptionsError."""
        return {
            "history_retention_seconds": _limit(self, "history_retention_age", parse_seconds),
            "history_retention_revisions": _limit(self, "history_retention_revisions", parse_count),
            "history_retention_bytes": _limit(self, "history_retention_bytes", parse_bytes),
        }

    @property
    def backup_moment(self) -> BackupMoment | None:
        """With what a new cluster is to begin. Raises OptionsError."""
        from etcray.launching.restoring import BackupMoment

        if self.from_backup is None:
            if self.at is not None or self.at_revision is not None:
                raise OptionsError("--at and --at-revision need --from-backup")
            return None
        moment = BackupMoment(self.from_backup, self.at, self.at_revision)
        moment.check()
        return moment

    @property
    def backups(self) -> BackupOptions:
        """Raises OptionsError."""
        from etcray.launching.history_options import BackupOptions

        seconds = _read(self, "backup_every", parse_seconds)
        return BackupOptions(self.backup_dir, seconds, _limit(self, "backup_keep", parse_count))


@dataclass(frozen=True)
class Certificates(Options):
    """Of gateways and their clients, by the names of `ClientTlsOptions`."""

    cert_file: str | None = _option(
        "FILE",
        "Clients speak TLS with this certificate, in PEM. Read anew when it changes. Default of all that "
        "is about TLS: as stored, or off.",
    )
    key_file: str | None = _option("FILE", "Its key.")
    auto_tls: bool | None = _option(None, "Each machine makes a certificate itself.", "--auto-tls")
    trusted_ca_file: str | None = _option("FILE", "Clients need a certificate from these authorities.")
    client_cert_auth: bool | None = _option(
        None, "Clients need a certificate from any authority that the machine trusts.", "--client-cert-auth"
    )
    client_cert_allowed_hostname: str | None = _option(
        "HOST,...", "One of these is in the client's certificate."
    )
    client_crl_file: str | None = _option("FILE", "Those that were revoked.")
    tls_min_version: str | None = _option("[TLS1.2|TLS1.3]", "Default: TLS1.2.")
    tls_max_version: str | None = _option("[TLS1.2|TLS1.3]", None)
    cipher_suites: str | None = _option("NAME,...", "Of TLS 1.2, by etcd's names.")
    client_cert_file: str | None = _option("FILE", "What Cluster.client() shows. Default: --cert-file.")
    client_key_file: str | None = _option("FILE", "Its key.")


@dataclass(frozen=True)
class Logins(Options):
    """By the names of `ClientAuthOptions`."""

    auth_token: str | None = _option(
        "simple|jwt,...",
        "What users get for a password. With a key of yours: "
        "jwt,sign-method=RS256,pub-key=FILE,priv-key=FILE,ttl=5m.",
    )
    auth_token_ttl: int | None = _option(
        "SECONDS", "A simple token that is not used for so long ends. Default: 300."
    )
    bcrypt_cost: int | None = _option(
        "4..31", "Of new passwords; one more takes twice the time. Default: 10."
    )
    cors: str | None = _option(
        "ORIGIN,...",
        "Pages of these origins may ask, in a browser. private: this machine and private networks, "
        "the default. *: all.",
    )


def _limit(options: Options, name: str, parse: Callable[[str], int]) -> Limit:
    """Raises OptionsError."""
    return _read(options, name, lambda text: parse_limit(text, parse))


def _read(options: Options, name: str, parse: Callable[[str], ValueT]) -> ValueT | None:
    """The option of that name, if it is given. Raises OptionsError, which names it."""
    text: str | None = getattr(options, name)
    try:
        return None if text is None else parse(text)
    except OptionsError as error:
        raise OptionsError(f"--{name.replace('_', '-')}: {error}") from error


def launch_options(launch: Launch, kept: Kept, certificates: Certificates, logins: Logins) -> LaunchOptions:
    """Raises OptionsError."""
    from etcray.launching.client_auth import ClientAuthOptions
    from etcray.launching.client_tls import ClientTlsOptions
    from etcray.launching.options import LaunchOptions
    from etcray.tuning import parse_numbers

    said = vars(launch) | {
        "audit": _limit(launch, "audit", parse_bytes),
        "quota_backend_bytes": _limit(launch, "quota_backend_bytes", parse_bytes),
        "tune": parse_numbers(launch.tune or []),
    }
    return LaunchOptions(
        **said,
        **kept.retention,
        quota_prefix=kept.quota_prefix or (),
        from_backup=kept.backup_moment,
        backups=kept.backups,
        client_tls=ClientTlsOptions(**vars(certificates)),
        client_auth=ClientAuthOptions(**vars(logins)),
        is_command=True,
    )
