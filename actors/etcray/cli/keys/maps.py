"""map ls and rm: the jobs that Python programs run with `Cluster.map`."""

from __future__ import annotations

from dataclasses import asdict
from typing import Annotated, Final

import typer

from etcray.cli.client_options import ClientOptions
from etcray.cli.keys.queue import client_of
from etcray.cli.option_classes import Commands
from etcray.errors import CommandFailedError, OptionsError

ERROR_CHARACTERS_MAX: Final = 100

app = Commands()
map_app = Commands(help="Inspect and delete the jobs of Cluster.map.", no_args_is_help=True)
app.add_typer(map_app, name="map")


@map_app.command(name="ls")
def list_maps(*, at: ClientOptions) -> None:
    """List all jobs, with their progress, durations and errors."""
    from etcray.cli.output import columns
    from etcray.client.generated.object_base import run
    from etcray.maps import records

    with client_of(at) as client:
        jobs = run(client, records.summarize_all(client._objects))
    rows = [
        [
            job.name,
            job.state,
            f"{job.done}/{'?' if job.total is None else job.total}",
            str(job.errors),
            "-" if job.seconds is None else f"{job.seconds:.1f}s",
            "-" if job.seconds_per_item is None else f"{job.seconds_per_item * 1000:.1f}ms",
            job.error.strip().rpartition("\n")[2][:ERROR_CHARACTERS_MAX],
        ]
        for job in jobs
    ]
    head = ["JOB", "STATE", "DONE", "ERRORS", "LAST RUN", "PER ITEM", "ERROR"]
    at.answer({"maps": [asdict(job) for job in jobs]}, columns([head, *rows]))


@map_app.command(name="rm")
def remove_map(
    name: Annotated[str, typer.Argument(metavar="NAME", help="Name of the job.", show_default=False)],
    storage: Annotated[
        str | None,
        typer.Option(
            metavar="DIRECTORY|URL",
            help="Delete the job in this storage, even if the store does not know it.",
            show_default=False,
        ),
    ] = None,
    *,
    at: ClientOptions,
) -> None:
    """Delete a job with its results and files. A run that is under way fails."""
    from etcray.maps import MapError, deleting, records
    from etcray.maps.folder import folders

    if not name:
        raise OptionsError("the name of a job cannot be empty")
    with client_of(at) as client:
        try:
            has_files = storage is not None and deleting.may_have_results(folders.folder_in(storage, name))
            if not has_files and not client.get_prefix(records.prefix_of(name), count_only=True).count:
                raise CommandFailedError(
                    f"there is no job {name!r}: `etcray map ls` lists those of the store, and --storage "
                    "names the parent of a job's folder"
                )
            for warning in deleting.delete(client, name, False, storage):
                typer.echo(f"warning: {warning.replace('storage=', '--storage')}", err=True)
        except MapError as error:
            raise CommandFailedError(str(error)) from error
    at.answer({"deleted": name}, [f"deleted the job {name!r}"])
