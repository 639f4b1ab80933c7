"""Python has some names of `os` and its kin only if it was built against a recent C library and kernel
headers. conda-forge's and uv's builds, and so Ray's images, are built against glibc 2.17 and lack them.

A module may use such a name only if it also asks `hasattr` for it.
"""

import ast
import importlib
import re
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]
MODULES = {"os", "socket", "signal", "fcntl", "select", "resource", "time", "mmap"}
OPTIONAL = re.compile(
    r"""
    os\.(RWF_.*|MFD_.*|memfd_create|pidfd_.*|PIDFD_.*|P_PIDFD|copy_file_range|p(read|write)v|getrandom|GRND_.*
        |O_TMPFILE|statx|STATX_.*|SCHED_DEADLINE|CLONE_NEW(CGROUP|TIME))
    |signal\.pidfd_send_signal
    |select\.EPOLLEXCLUSIVE
    |fcntl\.(F_(ADD|GET)_SEALS|F_SEAL_.*|F_OFD_.*|FICLONE.*|F_.*RW_HINT|RWH_.*)
    |socket\.(TCP_NOTSENT_LOWAT|TCP_FASTOPEN_.*|SO_INCOMING_.*|IPPROTO_MPTCP|IP_BIND_ADDRESS_NO_PORT|AF_VSOCK)
    |resource\.RLIMIT_RTTIME
    |time\.CLOCK_TAI
    |mmap\.MADV_FREE
    """,
    re.VERBOSE,
)


def unguarded(source):
    """The optional names that it uses without asking for them, and those that this Python lacks."""
    used, guarded = set(), set()
    for node in ast.walk(ast.parse(source)):
        match node:
            case ast.Attribute(value=ast.Name(id=module), attr=name) if module in MODULES:
                used.add((module, name))
            case ast.ImportFrom(module=module, names=names) if module in MODULES:
                used |= {(module, alias.name) for alias in names}
            case ast.Call(func=ast.Name(id="hasattr"), args=[ast.Name(id=module), ast.Constant(value=name)]):
                guarded.add((module, name))
    imported = set(re.findall(r"^\s*(?:import|from) (\w+)", source, re.MULTILINE))
    return sorted(
        f"{module}.{name}"
        for module, name in used - guarded
        if module in imported
        and (OPTIONAL.fullmatch(f"{module}.{name}") or not hasattr(importlib.import_module(module), name))
    )


@pytest.mark.slow
def test_the_product_needs_no_optional_name():
    paths = [path for package in ("actors", "storage") for path in (ROOT / package).rglob("*.py")]
    assert len(paths) > 100
    assert {str(path): names for path in paths if (names := unguarded(path.read_text()))} == {}


@pytest.mark.parametrize(
    ("source", "found"),
    [
        ("import os\nos.pwrite(1, b'', os.RWF_DSYNC)", ["os.RWF_DSYNC"]),
        ("from os import memfd_create", ["os.memfd_create"]),
        ("import socket\nsocket.TCP_OF_ANOTHER_SYSTEM", ["socket.TCP_OF_ANOTHER_SYSTEM"]),
        ("import os\nif hasattr(os, 'pidfd_open'): os.pidfd_open(1)", []),
    ],
)
def test_a_use_is_found_unless_it_is_guarded(source, found):
    assert unguarded(source) == found
