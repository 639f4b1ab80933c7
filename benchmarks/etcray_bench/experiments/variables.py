"""Everything that an experiment can vary, in one table: options of the cluster, the load, the network and the
CPU limits. The cluster's come from the table of `etcray up`, and the load's are the fields of `Load`."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import suppress
from dataclasses import asdict, dataclass, fields
from difflib import get_close_matches
from functools import cache, partial
from math import isfinite
from typing import Any, Final, get_args

import msgspec

from etcray.config import option_table
from etcray.config.option_types import SWITCH, Option
from etcray.config.options import check_options, timed
from etcray.errors import OptionsError
from etcray.protocol.spec import DEFAULT_TIMING
from etcray.protocol.tuning import DEFAULT_TUNING, KNOBS
from etcray.support.quantities import OFF, parse_bytes
from etcray_bench import network
from etcray_bench.errors import LaboratoryError
from etcray_bench.load import Load
from etcray_bench.load.options import CLOSED_LOOP_CLIENTS
from etcray_bench.results.records import Value, Variables
from etcray_bench.systems import throttling
from etcray_bench.systems.spec import ETCD, ETCRAY, SystemSpec

CLUSTER: Final = "cluster"
LOAD: Final = "load"
NETWORK: Final = "network"
CPU: Final = "cpu"

RESERVED: Final = {
    "nodes": "it is called members",
    "name": "each cluster gets a name of its own",
    "address": "use --address",
    "listen": "each cluster gets free ports",
    "endpoints": "the experiment starts its clusters; use `etcray bench` for a running one",
    "tune": f"each tuning parameter is a variable: {', '.join(KNOBS)}",
}
"""Options that are not variables, and why."""
INTERNAL: Final = ("can_be_slowed", "is_intercepted", "purpose")
"""`etcray experiment variables` does not list these."""


@dataclass(frozen=True, slots=True)
class Setting:
    kind: str
    parse: Callable[[str], Value]
    """Raises ValueError or OptionsError."""
    default: str = ""
    is_etcds_too: bool = True


def _plain(kind: Any, text: str) -> Value:
    """Parse text as the type annotation `kind`. If that allows None, `off` stands for it."""
    if text == OFF and type(None) in get_args(kind):
        return OFF
    kinds = {kind, *get_args(kind)}
    if bool in kinds:
        return bool(SWITCH.read(text))
    if int not in kinds and float not in kinds:
        return str(msgspec.convert(text, kind))
    with suppress(ValueError):
        number = int(text) if int in kinds else float(text)
        if number >= 0 and isfinite(number):
            return number
    raise ValueError(f"expected a {'whole ' if int in kinds else ''}number that is not negative")


def _size(text: str) -> Value:
    return OFF if text == OFF else parse_bytes(text)


def _system(text: str) -> Value:
    if text not in (ETCRAY, ETCD):
        raise ValueError(f"choose {ETCRAY} or {ETCD}")
    return text


def _listed(text: str) -> str:
    """Commas separate the values of a variable, so `+` separates the items of one value."""
    return text.replace("+", ",")


def _of_row(row: Option, text: str) -> Value:
    """Numbers become numbers, for the axes of plots; anything else stays text."""
    text = _listed(text) if (row.type.metavar or "").endswith(",...") else text
    value = row.read(text)
    return value if isinstance(value, int | float) else text


def _table() -> Iterator[tuple[str, Setting]]:
    for row in option_table.OPTIONS.values():
        if row.keyword not in RESERVED:
            is_etcds_too = row.etcd is True and len(row.path) == 1  # without TLS and tokens
            yield row.keyword, Setting(CLUSTER, partial(_of_row, row), row.default, is_etcds_too)
    for name in KNOBS:
        yield name, Setting(CLUSTER, partial(_plain, int), str(getattr(DEFAULT_TUNING, name)), False)
    yield "system", Setting(CLUSTER, _system, ETCRAY)
    yield "members", Setting(CLUSTER, partial(_plain, int), "3")
    yield "gateways", Setting(CLUSTER, partial(_plain, int), "1", False)
    yield "learners", Setting(CLUSTER, partial(_plain, int), "0")
    yield "preload_keys", Setting(CLUSTER, partial(_plain, int), "0")
    yield "data_dir", Setting(CLUSTER, str, "that of --data-dir")
    yield "generators_on", Setting(CLUSTER, _listed, "any", False)
    yield "can_be_slowed", Setting(CLUSTER, partial(_plain, bool))
    yield "is_intercepted", Setting(CLUSTER, partial(_plain, bool))
    yield "purpose", Setting(CLUSTER, str)
    for field in msgspec.structs.fields(Load):
        if field.name not in RESERVED:
            parse = _size if "_bytes" in field.name else partial(_plain, field.type)
            is_open = field.default is None or field.name in ("seconds", "warmup_seconds")
            default = f"{CLOSED_LOOP_CLIENTS} without a rate" if field.name == "clients" else field.default
            yield field.name, Setting(LOAD, parse, "" if is_open else str(default).lower())
    for kind, module in ((NETWORK, network), (CPU, throttling)):
        yield from ((name, Setting(kind, partial(_plain, type_))) for name, type_ in module.VARIABLES.items())


SETTINGS: Final[Mapping[str, Setting]] = dict(_table())
_OF_SPEC: Final = {field.name for field in fields(SystemSpec)}


def parse(name: str, value: object) -> Value:
    """The value of a setting, from text or from a Python value. Raises LaboratoryError."""
    try:
        if not isinstance(value, Value):
            raise ValueError("expected a number, a string or a bool")
        return SETTINGS[name].parse(str(value))
    except (ValueError, OptionsError) as error:
        raise LaboratoryError(f"{name} cannot be {value!r}: {error}") from error


def unknown(name: str, others: Iterable[str] = ()) -> str:
    """Advice for a name that is neither a setting nor in `others`."""
    if name in RESERVED:
        return RESERVED[name]
    near = get_close_matches(name.replace("_size", "_bytes"), [*others, *SETTINGS], 1, cutoff=0.7)
    return f"did you mean {near[0]}?" if near else "`etcray experiment variables` lists them"


def of_kind(options: Variables, kind: str) -> dict[str, Value]:
    return {
        name: value for name, value in options.items() if name in SETTINGS and SETTINGS[name].kind == kind
    }


def not_for_etcd(options: Variables) -> list[str]:
    """The options of an etcd point that etcd does not have."""
    is_etcd = options.get("system") == ETCD
    return [name for name in of_kind(options, CLUSTER) if is_etcd and not SETTINGS[name].is_etcds_too]


def spec_of(options: Variables) -> SystemSpec:
    """The cluster for these options; see `Experiment.options_at`."""
    left_out = not_for_etcd(options)
    chosen = {
        name: value for name, value in sorted(of_kind(options, CLUSTER).items()) if name not in left_out
    }
    own: dict[str, Any] = {name: chosen.pop(name) for name in _OF_SPEC & chosen.keys()}
    tune = tuple((name, int(chosen.pop(name))) for name in KNOBS if name in chosen)
    return SystemSpec(**own, tune=tune, options=tuple(chosen.items()))


def load_of(options: Variables) -> dict[str, Any]:
    """The fields of `Load` among these options."""
    return {name: None if value == OFF else value for name, value in of_kind(options, LOAD).items()}


def cluster_conditions(spec: SystemSpec) -> dict[str, Value]:
    """Every option of the cluster. etcd's defaults are those of its version, and are left out."""
    chosen = dict((*spec.tune, *spec.options))
    if spec.system == ETCD:
        chosen |= {"learners": spec.learners} if spec.learners else {}
        return {"system": ETCD, "members": spec.members, "preload_keys": spec.preload_keys, **chosen}
    own = {name: value for name, value in asdict(spec).items() if name in SETTINGS and value != ""}
    return {name: value for name, value in (_defaults() | own | chosen).items() if name not in INTERNAL}


@cache
def _defaults() -> dict[str, Value]:
    """The defaults are parsed like given values, so that equal ones compare equal."""
    found: dict[str, Value] = {}
    for name, setting in SETTINGS.items():
        if setting.kind == CLUSTER and setting.default and name != "data_dir":
            try:
                found[name] = parse(name, setting.default)
            except LaboratoryError:
                found[name] = setting.default  # a word that only describes it
    return found


def load_conditions(load: Load) -> dict[str, Value]:
    """Return every option of the load. Those that were left unset have the values that were used."""
    least, most = load.value_sizes
    found = msgspec.structs.asdict(load) | {"value_bytes": least, "value_bytes_max": most}
    found |= {"distribution": load.key_distribution, "preload": load.is_preloaded}
    return {name: OFF if value is None else value for name, value in found.items() if name in SETTINGS}


def check_spec(spec: SystemSpec) -> None:
    """Raises OptionsError or LaboratoryError for a cluster that could not be started."""
    if spec.system == ETCRAY:
        options = option_table.options_from(spec.keywords)
        check_options(options)
        timed(options, DEFAULT_TIMING)
    elif spec.can_be_slowed:
        raise LaboratoryError("etcd has no emulated network or slow disk")
    elif not spec.members:
        raise LaboratoryError("members must be at least 1")
