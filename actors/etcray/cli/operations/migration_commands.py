"""The options and help of `etcray migrate`."""

from __future__ import annotations

from typing import Annotated, Any, Literal

import typer

from etcray.addons.migration import REVISION_GAP_MAX
from etcray.addons.source import BACKLOG_REVISIONS_MAX
from etcray.cli.client_options import SlowClientOptions, client_of, login_of


def _text(option: str, metavar: str, text: str) -> Any:
    return typer.Option(option, metavar=metavar, help=text, show_default=False)


def migrate(
    source: Annotated[str, _text("--from", "HOST:PORT,...", "Endpoints of the source etcd.")],
    ca: Annotated[str | None, _text("--from-cacert", "FILE", "CA certificates to verify the source.")] = None,
    cert: Annotated[str | None, _text("--from-cert", "FILE", "Client certificate for the source.")] = None,
    key: Annotated[str | None, _text("--from-key", "FILE", "Private key of that certificate.")] = None,
    insecure: Annotated[
        bool, typer.Option("--from-insecure-skip-tls-verify", help="Do not verify the source's certificate.")
    ] = False,
    user: Annotated[
        str | None,
        _text("--from-user", "NAME[:PASSWORD]", "User at the source; must be able to read all keys."),
    ] = None,
    overwrite: Annotated[
        bool,
        typer.Option(
            "--overwrite", help="Change and delete the target's keys even if they may not be from the source."
        ),
    ] = False,
    once: Annotated[bool, typer.Option("--once", help="Exit after the first verification.")] = False,
    max_revision_gap: Annotated[
        int,
        typer.Option(
            "--max-revision-gap",
            metavar="N",
            min=0,
            help="Raise the target's revision by at most N in a copy. Each revision takes one write.",
        ),
    ] = REVISION_GAP_MAX,
    allow_lower_revision: Annotated[
        bool,
        typer.Option(
            "--allow-lower-revision",
            help="Copy in bulk and do not raise the target's revision. Not safe for Kubernetes.",
        ),
    ] = False,
    catch_up: Annotated[
        Literal["skip", "watch"],
        typer.Option(
            "--catch-up",
            help=f"How to catch up on over {BACKLOG_REVISIONS_MAX:,} revisions. skip: copy the keys that "
            "differ. watch: replay every revision, which can block the source's writes.",
        ),
    ] = "skip",
    *,
    at: SlowClientOptions,
) -> None:
    """Copy a running etcd into this cluster, follow it, verify the copy, and say when clients can be moved.

    The cluster must be empty, or started from a snapshot of that etcd (`etcray up --from-snapshot`). Use a
    snapshot for a source that is large or has a high revision.
    """
    from etcray.cli.operations import migration

    options = {"ca": ca, "cert": cert, "key": key, "insecure_skip_tls_verify": insecure, **login_of(user)}
    migration.run(
        client_of(source, "--from", at.command_timeout, options),
        at.client(),
        overwrite=overwrite,
        once=once,
        as_json=at.json,
        allow_lower_revision=allow_lower_revision,
        max_revision_gap=max_revision_gap,
        replays_all=catch_up == "watch",
    )
