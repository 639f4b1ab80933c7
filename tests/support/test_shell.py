"""Printed commands go through real shells, and must arrive with the bytes that they were made from."""

from __future__ import annotations

import os
import random
import shutil
import subprocess
from pathlib import Path

import pytest
import typer

import etcray
from etcray.cli.client_options import ClientOptions
from etcray.cli.history import restore, restore_prefix
from etcray.cli.main import app
from etcray.support.shell import shell_word
from etcray.support.terminal import harmless
from tests.cli.parsing import parse

SHELLS = [shell for shell in ("sh", "bash", "zsh") if shutil.which(shell)]
PIECES = [bytes([byte]) for byte in b"'\"\\`$!%@-~*?#;&|<>(){}[]= \t\r\n\x1b\x7f\xffa1/"]
PIECES += [piece.encode() for piece in ("\\xFF", "\\n", "%s", "$(echo)", "$HOME", "\xe9", "\u202e", "--")]


def generated(seed):
    choose = random.Random(seed)
    yield from (b"", *(bytes([byte]) for byte in range(1, 256)))
    yield from (b"".join(choose.choices(PIECES, k=choose.randint(2, 8))) for _ in range(300))


def pasted(shell, commands, directory):
    """The arguments that each command gets."""
    script = """etcray() { printf '%s\\0' "$#" "$@"; }\n""" + harmless("\n".join(commands))
    done = subprocess.run([shell], input=os.fsencode(script), cwd=directory, capture_output=True, check=True)
    words = iter(done.stdout.split(b"\0")[:-1])
    return [[next(words) for _ in range(int(count))] for count in words]


@pytest.mark.slow
@pytest.mark.parametrize("shell", SHELLS)
def test_a_word_arrives_unchanged(shell, tmp_path):
    words = list(generated(1))
    commands = [f"etcray {shell_word(word)}" for word in words]
    assert pasted(shell, commands, tmp_path) == [[word] for word in words]
    assert not any("`" in command for command in commands)


@pytest.mark.slow
@pytest.mark.parametrize("shell", SHELLS)
def test_an_undo_command_names_the_same_prefix_cluster_and_user(shell, tmp_path):
    group = typer.main.get_command(app).get_command(None, "history")
    parser = group.get_command(None, "restore")
    options = ["k@1", "--endpoints=[::1]:7", "--cacert=my ca's.pem", "--user=ann b:sesame"]
    at = ClientOptions.out_of(parser.make_context("restore", options).params)
    prefixes = list(generated(2))
    commands = [restore_prefix.command(prefix, 12, at) for prefix in prefixes]
    assert "sesame" not in commands[0]
    for prefix, words in zip(prefixes, pasted(shell, commands, tmp_path), strict=True):
        assert words[:2] == [b"history", b"restore"]
        given = parser.make_context("restore", list(map(os.fsdecode, words[2:]))).params
        assert restore.parse(given["key_at_revision"], may_be_empty=given["prefix"]) == (prefix, 12)
        assert (given["endpoints"], given["tls_cacert"]) == (at.endpoints, at.tls_cacert)
        assert given["login_user"] == "ann b"


@pytest.mark.parametrize("family", ["ETCRAY", "ETCDCTL"])
@pytest.mark.parametrize("option", ["endpoints", "cacert", "cert", "key", "user"])
def test_an_option_is_repeated_although_a_variable_has_its_value(monkeypatch, family, option):
    value = "127.0.0.1:2379" if option == "endpoints" else "ann"
    monkeypatch.setenv(f"{family}_{option.upper()}", value)
    at = ClientOptions.out_of(parse("get", f"--{option}={value}", "k"))
    assert f" --{option}={value} " in restore_prefix.command(b"/a/", 2, at)


def test_a_printed_command_does_not_hide_the_password_in_a_variable(monkeypatch):
    monkeypatch.setenv("ETCRAY_USER", "ann:sesame")
    assert "ann" not in ClientOptions.out_of(parse("get", "k")).repeated


def test_nothing_else_quotes_for_a_shell():
    sources = Path(etcray.__file__).parent.rglob("*.py")
    assert [path.name for path in sources if "shlex.quote" in path.read_text()] == ["shell.py"]
