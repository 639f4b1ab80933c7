"""The options of `etcray up`, and their conversion to `LaunchOptions`."""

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
    """An option named after its field, unless `names` are given. Its value is None if it was left out."""
    return typer.Option(None, *names, metavar=metavar, help=text, show_default=False, hidden=hidden)


@dataclass(frozen=True)
class Launch(Options):
    """Fields are named as in `LaunchOptions`."""

    nodes: int | None = _option(None, "Number of voting members: 1, 3, 5 or 7. Default: as stored, or 3.")
    gateways: int | None = _option(
        None,
        "Number of gateways, on consecutive ports. In a joined Ray cluster, the maximum number of machines "
        "that get one. Default: 1, or one per machine.",
    )
    name: Name = "default"
    data_dir: DataDirectory = "./etcray-data"
    address: Address = None
    listen: str | None = _option(
        "HOST:PORT",
        "Address of the first gateway; :PORT changes only the port. Default: 127.0.0.1:2379, or in a joined "
        "Ray cluster port 2379 on each machine's own address.",
    )
    advertise_client_urls: str | None = _option(
        "URL,...", "Client URLs to advertise, one per gateway. Default: their addresses in the Ray cluster."
    )
    replace_after: float | None = _option(
        "SECONDS",
        "Replace a member after its Ray node has been gone this long; 0 disables replacement. Default: as "
        "stored, or 60.",
    )
    history: Annotated[
        bool,
        typer.Option(
            "--history/--no-history",
            help="Keep all revisions for SQL and backups. Members retain compacted revisions until the "
            f"history has read them, for at most {show_seconds(HISTORY_UNREAD_SECONDS_MAX)} and "
            f"{show_bytes(HISTORY_UNREAD_BYTES_MAX)}.",
        ),
    ] = True
    audit: str | None = _option(
        "BYTES",
        "Record client requests in the SQL table `requests`, keeping this much of the newest: 256M, 10G, or "
        "off. Default: as stored, or off.",
    )
    quota_backend_bytes: str | None = _option(
        None,
        "Raise the NOSPACE alarm and refuse puts when a member's data exceeds this size: 8G, or off. "
        "Default: as stored, or 2G.",
    )
    auto_compaction_mode: str | None = _option(
        "[periodic|revision]",
        "Whether --auto-compaction-retention is a duration or a number of revisions. Default: periodic.",
    )
    auto_compaction_retention: str | None = _option(
        None,
        "What automatic compaction keeps: a duration (1h30m, or a number of hours) or a number of revisions; "
        "0 disables it. Compacted revisions remain in SQL. Default: as stored, or 0.",
    )
    dashboard: Annotated[bool, typer.Option("--dashboard", help="Start Ray's dashboard.")] = False
    durability: str | None = _option(
        "[synced|written]",
        "synced: a write is acknowledged once a majority has it on disk. written: once it is in their page "
        "cache, so a power loss can lose it. Default: as stored, or synced.",
    )
    transport: str | None = _option(
        "[ray|direct]",
        "What carries messages between the actors: Ray's actor calls, which need no port beside Ray's, or "
        "sockets of their own, which are faster. Default: as stored, or ray.",
    )
    gateways_in: str | None = _option(
        "[actors|members]", "Ignored: gateways are always actors of their own.", hidden=True
    )
    tune: list[str] | None = _option(
        "NAME=VALUE",
        "Set a tuning parameter for experiments; may be repeated. Names: gateway_batches_in_flight, "
        "gateway_batch_requests, gateway_batch_bytes, gateway_read_batches_in_flight, "
        "gateway_read_batch_requests, appends_in_flight, append_bytes. Default: as stored.",
    )
    heartbeat_interval: int | None = _option(
        "MILLISECONDS",
        "Interval of the leader's heartbeats. Raise it if members are far apart. Default: as stored, or 100.",
    )
    election_timeout: int | None = _option(
        "MILLISECONDS",
        "How long followers wait for the leader before an election; at least five heartbeat intervals. "
        "`etcray logs` shows why the leader changed. Default: as stored, or 600.",
    )
    members_on: str | None = _option(
        "NODE,...",
        "Ray nodes that may host members, by name, address, label (KEY=VALUE) or resource. Default: as "
        "stored, or any.",
    )
    gateways_on: str | None = _option("NODE,...", "Ray nodes that may host gateways, as for --members-on.")
    zone_label: str | None = _option(
        "KEY",
        "The Ray node label that names a node's zone. Members are spread over zones first. Default: as "
        "stored, or ray.io/availability-zone.",
    )
    leader_on: str | None = _option(
        "NODE,...", "Prefer a leader on these Ray nodes, given as for --members-on."
    )
    replicas: int | None = _option(
        "N",
        "Number of additional non-voting members, which serve serializable reads to clients on their "
        "machines. Default: as stored, or 0.",
    )
    from_snapshot: str | None = _option(
        "FILE",
        "Restore a new cluster from a file of `etcdctl snapshot save` (plain, gzip or zip), or from a "
        "stopped etcd's member/snap/db.",
    )
    bump_revision: Annotated[
        int,
        typer.Option(
            metavar="N",
            help="When restoring, add N to the revision, so that clients never see it decrease. Requires "
            "--mark-compacted.",
            show_default=False,
        ),
    ] = 0
    mark_compacted: Annotated[
        bool,
        typer.Option(
            "--mark-compacted",
            help="Mark the bumped revision as compacted, so that watchers of the old cluster list again.",
        ),
    ] = False
    accept_data_loss: Annotated[
        bool,
        typer.Option(
            "--accept-data-loss", help="Restore an older state if the newest backup or snapshot is damaged."
        ),
    ] = False


@dataclass(frozen=True)
class Kept(Options):
    """History retention, prefix quotas and backups."""

    history_retention_age: str | None = _option(
        None, "Drop history older than this: 90d, 12h, 30m, 45s, or off. Default: as stored, or off."
    )
    history_retention_revisions: str | None = _option(
        None, "Keep this many revisions of history, or off. Default: as stored, or off."
    )
    history_retention_bytes: str | None = _option(
        None, "Keep this much history: 500M, 20G, or off. Default: as stored, or off."
    )
    quota_prefix: list[str] | None = _option(
        "PREFIX=SIZE",
        "Limit the size of the keys and values under a prefix: /jobs/=500M, or /jobs/=off; may be repeated. "
        "Default: as stored.",
    )
    from_backup: str | None = _option(
        "DIR", "Restore a new cluster from a directory of `etcray backup`. See --at and --at-revision."
    )
    at: str | None = _option("TIME", "Restore to this time: '2026-12-20 11:55'. Default: the newest backup.")
    at_revision: int | None = _option("REVISION", "Restore to this revision.")
    backup_dir: str | None = _option(
        "DIR",
        "Make scheduled backups in this directory, on the machine that runs the history; off stops them. "
        "Default: as stored, or off.",
    )
    backup_every: str | None = _option(None, "Backup interval: 15m, 1h, 1d. Default: as stored, or 1h.")
    backup_keep: str | None = _option(
        None, "Number of backups to keep, or off to keep all. Default: as stored, or 24."
    )

    @property
    def retention(self) -> dict[str, Any]:
        """Fields of `LaunchOptions`. Raises OptionsError."""
        return {
            "history_retention_seconds": _limit(self, "history_retention_age", parse_seconds),
            "history_retention_revisions": _limit(self, "history_retention_revisions", parse_count),
            "history_retention_bytes": _limit(self, "history_retention_bytes", parse_bytes),
        }

    @property
    def backup_moment(self) -> BackupMoment | None:
        """Raises OptionsError."""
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
    """Client TLS. Fields are named as in `ClientTlsOptions`."""

    cert_file: str | None = _option(
        "FILE",
        "Serve TLS with this PEM certificate, which is reloaded when it changes. Default of all TLS options: "
        "as stored, or off.",
    )
    key_file: str | None = _option("FILE", "The private key of --cert-file.")
    auto_tls: bool | None = _option(None, "Serve TLS with a generated certificate per machine.", "--auto-tls")
    trusted_ca_file: str | None = _option("FILE", "Require client certificates issued by these CAs.")
    client_cert_auth: bool | None = _option(
        None,
        "Require client certificates. Without --trusted-ca-file, the system's CAs are trusted.",
        "--client-cert-auth",
    )
    client_cert_allowed_hostname: str | None = _option(
        "HOST,...", "Accept only client certificates for one of these host names."
    )
    client_crl_file: str | None = _option("FILE", "Revocation list for client certificates.")
    tls_min_version: str | None = _option("[TLS1.2|TLS1.3]", "Minimum TLS version. Default: TLS1.2.")
    tls_max_version: str | None = _option("[TLS1.2|TLS1.3]", "Maximum TLS version.")
    cipher_suites: str | None = _option("NAME,...", "TLS 1.2 cipher suites, by etcd's names.")
    client_cert_file: str | None = _option(
        "FILE", "The certificate that Cluster.client() presents. Default: --cert-file."
    )
    client_key_file: str | None = _option("FILE", "The private key of --client-cert-file.")


@dataclass(frozen=True)
class Logins(Options):
    """Authentication. Fields are named as in `ClientAuthOptions`."""

    auth_token: str | None = _option(
        "simple|jwt,...",
        "The type of auth tokens. For JWT with your own key: "
        "jwt,sign-method=RS256,pub-key=FILE,priv-key=FILE,ttl=5m.",
    )
    auth_token_ttl: int | None = _option(
        "SECONDS", "A simple token expires after this long without use. Default: 300."
    )
    bcrypt_cost: int | None = _option(
        "4..31", "bcrypt cost for new passwords; each step doubles the time. Default: 10."
    )
    cors: str | None = _option(
        "ORIGIN,...",
        "Origins allowed by CORS. private: this machine and private networks, the default. *: all.",
    )


def _limit(options: Options, name: str, parse: Callable[[str], int]) -> Limit:
    """Raises OptionsError."""
    return _read(options, name, lambda text: parse_limit(text, parse))


def _read(options: Options, name: str, parse: Callable[[str], ValueT]) -> ValueT | None:
    """Parse the option of that name, if it is given. Raises OptionsError with the option's name."""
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
