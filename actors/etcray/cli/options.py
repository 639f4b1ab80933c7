"""Options that several commands have, with the same names and the same help everywhere."""

from __future__ import annotations

import sys
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, nullcontext, redirect_stdout
from dataclasses import dataclass, replace
from enum import StrEnum
from functools import cached_property
from typing import TYPE_CHECKING, Annotated, Any, Final, Self

import typer

from etcray.cli.option_classes import Options
from etcray.errors import OptionsError
from etcray.support.job_paths import to_read
from etcray.support.quantities import parse_duration

if TYPE_CHECKING:
    from etcray.cluster import Cluster


class SortBy(StrEnum):
    """The same values as in etcdctl."""

    KEY = "KEY"
    VERSION = "VERSION"
    CREATE = "CREATE"
    MODIFY = "MODIFY"
    VALUE = "VALUE"


class Order(StrEnum):
    """The same values as in etcdctl."""

    ASCEND = "ASCEND"
    DESCEND = "DESCEND"


class Consistency(StrEnum):
    """The same values as in etcdctl."""

    LINEARIZABLE = "l"
    SERIALIZABLE = "s"


class Requirement(StrEnum):
    """What `etcray status` can check beyond serving."""

    HEALTHY = "healthy"
    HEALING = "healing"
    BACKUPS = "backups"


def duration_option(*names: str, help: str) -> Any:
    """An option for a `float` of seconds, which also takes Go durations as etcdctl does."""

    def parse(value: object) -> float:
        try:
            return parse_duration(str(value))
        except OptionsError as error:
            raise typer.BadParameter(str(error)) from error

    return typer.Option(*names, help=help, metavar="DURATION", parser=parse)


DEFAULT_DATA_DIR: Final = "./etcray-data"

Json = Annotated[bool, typer.Option("--json", help="Print only JSON.")]
Name = Annotated[str, typer.Option("--name", help="Name of the cluster.")]
RunningName = Annotated[
    str | None,
    typer.Option(
        "--name",
        help="Name of the cluster. Default: `default` if that is running, else the only running cluster.",
        show_default=False,
    ),
]
TargetName = Annotated[
    str | None,
    typer.Option(
        "--name", help="Name of the cluster. Required if more than one could be meant.", show_default=False
    ),
]
Address = Annotated[
    str | None,
    typer.Option(
        "--address",
        help="Address of a running Ray cluster: auto, HOST:PORT or ray://HOST:PORT. Default: the Ray "
        "instance that `etcray up` starts.",
    ),
]
DataDirectory = Annotated[
    str, typer.Option("--data-dir", help="Data directory; each cluster has a subdirectory in it.")
]
ConfigFile = Annotated[
    str | None,
    typer.Option(
        "--config-file",
        metavar="FILE",
        help="Configuration file in etcd's YAML format. Command-line options and environment variables "
        "(ETCRAY_LISTEN, ETCD_DATA_DIR) take precedence.",
        show_default=False,
    ),
]
Prefix = Annotated[bool, typer.Option("--prefix", help="All keys that start with KEY.")]
FromKey = Annotated[bool, typer.Option("--from-key", help="All keys greater than or equal to KEY.")]
PrevKv = Annotated[bool, typer.Option("--prev-kv", help="Also print the previous key-value pair.")]
Key = Annotated[str, typer.Argument(metavar="KEY", show_default=False)]
RangeEnd = Annotated[
    str | None,
    typer.Argument(metavar="RANGE_END", help="End of the key range (exclusive).", show_default=False),
]


@dataclass(frozen=True)
class OutputOptions(Options):
    """The output format of a command."""

    json: Json = False

    def answer(self, content: Any, lines: Iterable[str | bytes]) -> None:
        """Print `content` as JSON, or else the lines."""
        from etcray.cli.output import print_json, print_lines

        print_json(content) if self.json else print_lines(lines)


@dataclass(frozen=True)
class Running(OutputOptions):
    """The options that select a running cluster by name."""

    given_name: RunningName = None
    address: Address = None

    @cached_property
    def name(self) -> str:
        """Raises OptionsError if none was given and several clusters run."""
        if self.given_name is not None:
            return self.given_name
        from etcray.operations.listing import DEFAULT_NAME, only_name

        with redirect_stdout(sys.stderr):
            name = only_name(self.address)
        if name != DEFAULT_NAME:
            typer.echo(f"using cluster {name}", err=True)
        return name

    def or_stored_in(self, data_dir: str) -> Self:
        """Return the options for a command that also reads a stopped cluster. If the user chose a data
        directory, or it holds a cluster named `default`, the name defaults to `default` instead of the only
        running cluster."""
        is_chosen = data_dir != DEFAULT_DATA_DIR
        is_stored = self.address is None and (is_chosen or (to_read(data_dir) / "default").is_dir())
        return replace(self, given_name="default") if self.given_name is None and is_stored else self

    @contextmanager
    def connected(self) -> Iterator[Cluster]:
        """Raises ClusterNotFoundError. Ray prints its own messages on a driver's standard output, so with
        `--json` that is redirected within the block: print the answer after it."""
        from etcray.cluster import Cluster

        with redirect_stdout(sys.stderr) if self.json else nullcontext():
            cluster = Cluster.connect(self.name, self.address)
            try:
                yield cluster
            finally:
                cluster.close()


@dataclass(frozen=True)
class Target(Running):
    """The options that select the cluster of a destructive command, which never prefers one to another."""

    given_name: TargetName = None

    @cached_property
    def name(self) -> str:
        """Raises OptionsError if none was given and several clusters run."""
        if self.given_name is not None:
            return self.given_name
        from etcray.operations.listing import only_target

        return _announced(only_target(_running_names(self.address), set()))

    def or_stored_in(self, data_dir: str) -> Self:
        """Return the options for a command that also changes a stopped cluster. Raises OptionsError."""
        if self.given_name is not None or (self.address is not None and data_dir == DEFAULT_DATA_DIR):
            return self
        from etcray.operations.listing import only_target, stored_names

        stored, running = stored_names(to_read(data_dir)), _running_names(self.address)
        if data_dir != DEFAULT_DATA_DIR and self.address is None:
            running &= stored
        return replace(self, given_name=_announced(only_target(running, stored)))


def stored_target(given_name: str | None, data_dir: str, address: str | None = None) -> str:
    """The cluster of a destructive command for stopped clusters: the given one, or else `default`. Raises
    OptionsError if another could be meant. Without `address` it works while Ray hangs."""
    if given_name is not None:
        return given_name
    from etcray.operations.listing import DEFAULT_NAME, names_without_ray, only_target, stored_names

    stored = stored_names(to_read(data_dir))
    running = names_without_ray() if address is None else _running_names(address)
    if address is not None:
        stored.add(DEFAULT_NAME)  # other nodes may have it
    elif data_dir != DEFAULT_DATA_DIR:
        running &= stored
    only_target(running, stored)
    return _announced(DEFAULT_NAME)


def _running_names(address: str | None) -> set[str]:
    from etcray.operations.listing import running_names

    with redirect_stdout(sys.stderr):
        return running_names(address)


def _announced(name: str) -> str:
    typer.echo(f"using cluster {name}", err=True)
    return name
