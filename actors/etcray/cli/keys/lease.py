"""lease grant, revoke, keep-alive, timetolive and list. Lease ids are hexadecimal, as etcdctl has them."""

from __future__ import annotations

import time
from typing import Annotated, Final

import typer

from etcray.cli.client_options import ClientOptions
from etcray.cli.interrupts import interruptible
from etcray.cli.option_classes import Commands
from etcray.errors import OptionsError
from etcray_storage.protocol import deadlines

RENEWALS_PER_TTL: Final = 3
LEASE_MAX: Final = 2**63 - 1

LeaseId = Annotated[str, typer.Argument(metavar="ID", help="Lease ID (hexadecimal).", show_default=False)]

app = Commands()
lease_app = Commands(help="Manage leases (keys with a TTL).", no_args_is_help=True)
app.add_typer(lease_app, name="lease")


def lease_id_from(text: str) -> int:
    """Raises OptionsError."""
    try:
        lease = int(text, 16)
    except ValueError as error:
        raise OptionsError(f"a lease ID must be a hexadecimal number, not {text!r}") from error
    if not (0 <= lease <= LEASE_MAX or deadlines.is_deadline(lease)):
        raise OptionsError(f"a lease ID must be from 0 to {LEASE_MAX:x}, not {text}")
    return lease


@lease_app.command()
def grant(
    ttl: Annotated[int, typer.Argument(metavar="TTL", help="Time to live in seconds.", show_default=False)],
    lease_id: Annotated[
        str, typer.Option("--id", help="Lease ID (hexadecimal); 0 lets the server choose.")
    ] = "0",
    *,
    at: ClientOptions,
) -> None:
    """Create a lease."""
    with at.client() as client:
        granted = client.lease(ttl, lease_id_from(lease_id))
    line = f"lease {granted.id:016x} granted with TTL({granted.ttl}s)"
    at.answer({"id": f"{granted.id:x}", "ttl": granted.ttl}, [line])


@lease_app.command()
def revoke(lease_id: LeaseId, *, at: ClientOptions) -> None:
    """Revoke a lease and delete its keys."""
    number = lease_id_from(lease_id)
    with at.client() as client:
        client.find_lease(number).revoke()
    at.answer({"id": f"{number:x}", "revoked": True}, [f"lease {number:016x} revoked"])


@lease_app.command(name="keep-alive")
def keep_alive(
    lease_id: LeaseId,
    once: Annotated[bool, typer.Option("--once", help="Renew the lease once and exit.")] = False,
    *,
    at: ClientOptions,
) -> None:
    """Renew a lease until Ctrl-C."""
    from etcray.client import LeaseLostError, NotFoundError

    number = lease_id_from(lease_id)
    with interruptible(is_endless=not once), at.client() as client:
        try:
            found = client.find_lease(number)
            while True:
                ttl = found.keep_alive_once()
                at.answer(
                    {"id": f"{number:x}", "ttl": ttl}, [f"lease {number:016x} keepalived with TTL({ttl})"]
                )
                if once:
                    return
                time.sleep(ttl / RENEWALS_PER_TTL)
        except (NotFoundError, LeaseLostError):
            at.answer({"id": f"{number:x}", "ttl": 0}, [f"lease {number:016x} expired or revoked."])


@lease_app.command()
def timetolive(
    lease_id: LeaseId,
    keys: Annotated[bool, typer.Option("--keys", help="Also list the attached keys.")] = False,
    *,
    at: ClientOptions,
) -> None:
    """Show the remaining TTL of a lease."""
    from etcray.cli.output import bytes_json
    from etcray.client import NotFoundError

    number = lease_id_from(lease_id)
    with at.client() as client:
        try:
            found = client.find_lease(number).time_to_live(keys)
        except NotFoundError:
            found = None
    content = {
        "id": f"{number:x}",
        "ttl": found.ttl if found else -1,
        "granted_ttl": found.granted_ttl if found else 0,
        "keys": [bytes_json("key", key) for key in found.keys] if found else [],
    }
    if found is None or found.ttl < 0:
        line = b"lease %016x already expired" % number
    else:
        line = b"lease %016x granted with TTL(%ds), remaining(%ds)" % (number, found.granted_ttl, found.ttl)
        line += b", attached keys([%s])" % b" ".join(found.keys) if keys else b""
    at.answer(content, [line])


@lease_app.command(name="list")
def list_leases(*, at: ClientOptions) -> None:
    """List the IDs of all leases."""
    with at.client() as client:
        found = client.leases()
    lines = [f"found {len(found)} leases", *(f"{number:016x}" for number in found)]
    at.answer({"leases": [f"{number:x}" for number in found]}, lines)
