"""Groups of shared options: a class lists them, and a command takes an instance as one parameter.

    class ClientOptions(Options):                  @app.command()
        endpoints: Endpoints = "..."               def get(key: Key, *, at: ClientOptions) -> None: ...
        json: Json = False

`get` then has --endpoints and --json. The fields are annotated as a command's own parameters are.
"""

from __future__ import annotations

import inspect
import signal
import sys
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from functools import cache
from typing import Any, Self, get_type_hints

import typer

from etcray.cli.interrupts import CutShort, discard_output


class Options:
    """The base of option groups. Subclasses are dataclasses whose fields all have defaults."""

    @classmethod
    def out_of(cls, given: dict[str, Any]) -> Self:
        """Build an instance from `given`, and remove the used entries from it."""
        kind: Any = cls
        return cls(**{option.name: given.pop(option.name) for option in options_of(kind)})


class Commands(typer.Typer):
    """A Typer application whose commands may take `Options` parameters."""

    def command(self, *arguments: Any, **settings: Any) -> Callable[..., Any]:
        register = super().command(*arguments, **settings)

        def add(function: Callable[..., Any]) -> Callable[..., Any]:
            register(spelled_out(function))
            return function

        return add

    def build(self, name: str) -> Any:
        """Build one command or group without the others, which take Typer milliseconds each."""
        only = typer.Typer(rich_markup_mode=None)
        only.registered_groups = [one for one in self.registered_groups if one.name == name]
        only.registered_commands = [
            one
            for one in self.registered_commands
            if one.callback and name == (one.name or typer.main.get_command_name(one.callback.__name__))
        ]
        return typer.main.get_group(only).commands[name]


@contextmanager
def noting_options(*options: Options) -> Iterator[None]:
    """Lets `options_behind` tell which cluster a failed command meant."""
    try:
        yield
    except Exception as error:
        vars(error).setdefault("command_options", options)
        raise


def options_behind(error: Exception) -> Sequence[Options]:
    return tuple(vars(error).get("command_options", ()))


def spelled_out(function: Callable[..., Any]) -> Callable[..., Any]:
    """Wrap a command so that Typer sees one parameter for each field of its option groups."""
    kinds = get_type_hints(function, include_extras=True)
    classes: dict[str, Any] = {
        name: kind for name, kind in kinds.items() if isinstance(kind, type) and issubclass(kind, Options)
    }
    own = inspect.signature(function).parameters.values()
    parameters = [one.replace(annotation=kinds[one.name]) for one in own if one.name not in classes]
    parameters += [option for kind in classes.values() for option in options_of(kind)]

    def run(**given: Any) -> None:
        for name, kind in classes.items():
            given[name] = kind.out_of(given)
        try:
            with noting_options(*(given[name] for name in classes)):
                function(**given)
            sys.stdout.flush()
        except BrokenPipeError:
            discard_output()
            raise CutShort(signal.SIGPIPE) from None

    run.__name__, run.__doc__ = function.__name__, function.__doc__
    run.__annotations__ = {one.name: one.annotation for one in parameters}
    run.__signature__ = inspect.Signature(parameters)  # type: ignore[attr-defined]
    return run


@cache
def options_of(kind: Any) -> tuple[inspect.Parameter, ...]:
    """The options of a class, in help order: its own first, then the inherited ones."""
    kinds, known = get_type_hints(kind, include_extras=True), kind.__dataclass_fields__
    names = dict.fromkeys(name for base in kind.__mro__ for name in inspect.get_annotations(base))
    return tuple(
        inspect.Parameter(
            name, inspect.Parameter.KEYWORD_ONLY, default=known[name].default, annotation=kinds[name]
        )
        for name in names
    )
