"""`etcray recover`: reports the surviving members and the possible data loss, and recovers with `--yes`."""

from __future__ import annotations

import time
from typing import TYPE_CHECKING, Annotated, Any, Final

import typer

from etcray.cli.option_classes import Commands
from etcray.cli.options import DataDirectory, OutputOptions, TargetName, stored_target
from etcray.support.job_paths import persistent_path
from etcray.support.shell import shell_word

if TYPE_CHECKING:
    from etcray.operations.recovery import RecoveryPlan
    from etcray_storage.recovery.lost_quorum import Survivor

NOTHING_DONE: Final = "Nothing was changed. Run the same command with --yes to recover"

app = Commands()


@app.command()
def recover(
    data_dir: DataDirectory = "./etcray-data",
    given_name: TargetName = None,
    yes: Annotated[
        bool, typer.Option("--yes", help="Recover. Without this option, only print the plan.")
    ] = False,
    accept_data_loss: Annotated[
        bool,
        typer.Option("--accept-data-loss", help="Recover although the backups have newer users or roles."),
    ] = False,
    *,
    at: OutputOptions,
) -> None:
    """Recover from the loss of a quorum: the member with the longest log becomes the only member.

    The cluster must be stopped. The command first reports which writes may be lost. The other members are
    set aside, and are rejected if they come back. Use `etcray resize` afterwards to add members.
    """
    from etcray.operations.recovery import Recovery

    name = stored_target(given_name, data_dir)
    directory = persistent_path(data_dir) / name
    recovery = Recovery(directory, name)
    try:
        plan = recovery.make_plan(lambda step: typer.echo(step, err=True), accept_data_loss=accept_data_loss)
        if yes:
            recovery.carry_out(plan)
    finally:
        recovery.close()
    of_name = "" if given_name is None else f" --name {name}"
    of_directory = "" if data_dir == "./etcray-data" else f" --data-dir {shell_word(data_dir)}"
    next_steps = _next_steps(plan, of_name, of_directory) if yes else [NOTHING_DONE]
    content = {**_as_json(plan), "recovered": yes, "notes": recovery.notes}
    at.answer(content, [*_lines(plan), *recovery.notes, *next_steps])


def _next_steps(plan: RecoveryPlan, of_name: str, of_directory: str) -> list[str]:
    from etcray.protocol.spec import VOTERS

    voters = len([member for member in plan.chosen.members if not member.is_learner])
    size = min(count for count in VOTERS if count >= min(voters, max(VOTERS)))
    of_ray = " --address auto" if any(member.pin for member in plan.cluster.members) else ""
    start = f"etcray up{of_ray}{of_name}{of_directory}"
    # A start with --auto-restore that does not see this disk would restore a backup instead.
    when = "Once Ray runs on this machine, start" if of_ray else "Start"
    return [
        f"{plan.chosen.name} is the only member now. {when} it as you usually do, or with `{start}`",
        f"Then add members with `etcray resize {size}{of_name}`",
    ]


def _lines(plan: RecoveryPlan) -> list[str]:
    chosen, loss = plan.chosen, plan.loss
    lines = [f"{survivor.name}: {_described(survivor)}" for survivor in plan.survivors]
    lines += [f"{voter.name or format(voter.id, 'x')}: lost" for voter in loss.lost_voters]
    lines.append(
        f"{chosen.name} has the longest log: entry {chosen.last_index} of term "
        f"{chosen.last_term}{_when(chosen)}"
    )
    if loss.unconfirmed:
        lines.append(
            f"Its last {loss.unconfirmed} entries are not known to be committed. They are kept, so writes "
            "that clients saw fail may appear"
        )
    if loss.is_possible:
        lines.append(
            f"WRITES MAY BE LOST: those after revision {chosen.revision} that the lost members acknowledged "
            f"without {chosen.name}"
        )
    elif not plan.warnings:
        lines.append("No acknowledged write is lost: every quorum included a surviving member")
    return [*lines, *plan.warnings]


def _described(survivor: Survivor) -> str:
    if survivor.problem:
        return f"cannot be used: {survivor.problem}"
    return (
        f"entry {survivor.last_index} of term {survivor.last_term}, revision {survivor.revision}, "
        f"known committed up to {survivor.commit}"
    )


def _when(survivor: Survivor) -> str:
    if not survivor.time_ms:
        return ""
    return time.strftime(", written %Y-%m-%d %H:%M:%S", time.localtime(survivor.time_ms / 1000))


def _as_json(plan: RecoveryPlan) -> dict[str, Any]:
    return {
        "name": plan.cluster.name,
        "chosen": plan.chosen.name,
        "may_lose_writes": plan.loss.is_possible,
        "warnings": list(plan.warnings),
        "unconfirmed_entries": plan.loss.unconfirmed,
        "lost": [{"id": f"{voter.id:x}", "name": voter.name} for voter in plan.loss.lost_voters],
        "survivors": [
            {
                "id": f"{survivor.member_id:x}",
                "name": survivor.name,
                "directory": str(survivor.path),
                "problem": survivor.problem,
                "last_term": survivor.last_term,
                "last_index": survivor.last_index,
                "commit": survivor.commit,
                "revision": survivor.revision,
                "time_ms": survivor.time_ms,
            }
            for survivor in plan.survivors
        ],
    }
