"""map ls: the jobs that Python programs run with `Cluster.map`."""

from __future__ import annotations

from dataclasses import asdict
from typing import Final

from etcray.cli.client_options import At
from etcray.cli.keys.queue import client_of
from etcray.cli.option_classes import Commands

ERROR_CHARACTERS_MAX: Final = 100

app = Commands()
map_app = Commands(help="Inspect the jobs of Cluster.map.", no_args_is_help=True)
app.add_typer(map_app, name="map")


@map_app.command(name="ls")
def list_maps(*, at: At) -> None:
    """List all jobs, with their progress, durations and errors."""
    from etcray.cli.output import columns
    from etcray.client.core import steps
    from etcray.client.generated.object_base import run
    from etcray.maps import records

    with client_of(at) as client:
        names = run(client, steps.object_names(client._objects, records.MAPS))
        jobs = [job for name in names if (job := run(client, records.summarize(client._objects, name)))]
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
