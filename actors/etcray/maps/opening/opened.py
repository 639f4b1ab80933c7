"""A job that belongs to one run."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from functools import cached_property
from typing import Concatenate, ParamSpec, TypeVar

from etcray.client import Client
from etcray.client.core.steps import Context, Steps
from etcray.client.generated.object_base import run
from etcray.maps.encoding import Decoder
from etcray.maps.folder.writer import Writer
from etcray.maps.options import Options
from etcray.maps.records import Definition, Job

P = ParamSpec("P")
T = TypeVar("T")


@dataclass
class OpenJob:
    client: Client
    options: Options
    job: Job
    definition: Definition
    writer: Writer | None
    is_new: bool = True
    """Whether there are no results of earlier runs."""
    count: int | None = None
    """The number of items of the earlier run, if it is known."""

    @cached_property
    def decoder(self) -> Decoder:
        return Decoder(self.client, self.job.name, self.options.codec)

    def run(
        self, protocol: Callable[Concatenate[Context, Job, P], Steps[T]], *args: P.args, **kwargs: P.kwargs
    ) -> T:
        """Run a protocol of `records` for this job."""
        return run(self.client, protocol(self.client._objects, self.job, *args, **kwargs))
