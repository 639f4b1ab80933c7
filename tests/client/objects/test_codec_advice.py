"""The error for a value that is not JSON gives a command that repairs it."""

from __future__ import annotations

import json
import os
import subprocess
import sys
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from etcray.client.objects import codecs
from etcray.client.objects.errors import CodecError
from etcray.testing import LocalServer

pytestmark = pytest.mark.slow


def command_in(error: CodecError) -> str:
    return error.message[error.message.index(": etcray ") + 2 :]


@given(st.text("-/ a'\"$\\ü", min_size=1), st.text(" a'\"$`!\\\nü"))
def test_the_command_quotes_any_key_and_text(key: str, text: str) -> None:
    with pytest.raises(CodecError) as raised:
        codecs.decode(f"x{text}".encode(), "json", key.encode())
    script = 'etcray() { printf "%s\\0" "$@"; }; ' + command_in(raised.value)
    *_, name, value, _ = subprocess.check_output(["sh", "-c", script], text=True).split("\0")
    assert (name, json.loads(value)) == (key, f"x{text}")


@given(
    st.sampled_from([("True", True), ("on", True), ("yes", True), ("False", False), ("off", False),
                     ("no", False), ("None", None)]),
    st.sampled_from([str, str.upper, str.title]),
    st.sampled_from(["", " ", "\n"]),
)  # fmt: skip
def test_the_command_keeps_the_meaning_of_a_flag(spelling, case, ending) -> None:
    word, meant = spelling
    with pytest.raises(CodecError) as raised:
        codecs.decode((case(word) + ending).encode(), "json", b"/flag")
    assert command_in(raised.value) == f"etcray put /flag {json.dumps(meant)}"


@pytest.mark.parametrize("value", ["{'a': 1}", '{"a": 1,}', " [True]"])
def test_a_mistyped_object_or_list_is_not_turned_into_text(value: str) -> None:
    with pytest.raises(CodecError, match="Write the key again as JSON"):
        codecs.decode(value.encode(), "json", b"/flag")


@pytest.mark.parametrize(
    ("prefix", "value", "repaired"),
    [
        ("/config/", b"medium", {"model": "medium"}),
        ("-a b/", b'it\'s "$HOME"\n', {"model": 'it\'s "$HOME"\n'}),
        ("/config/", b"\xff", {}),
        ("/config/", b"x" * 1000, {}),
    ],
    ids=["word", "quotes", "binary", "long"],
)
def test_the_command_can_be_pasted(prefix: str, value: bytes, repaired: dict[str, str]) -> None:
    with LocalServer() as server, server.client() as kv:
        kv.put(prefix + "model", value)
        with pytest.raises(CodecError, match=f"cannot decode {prefix}model") as raised:
            kv.dict(prefix).snapshot()
        path = f"{Path(sys.executable).parent}:{os.environ['PATH']}"
        environment = {**os.environ, "PATH": path, "ETCRAY_ENDPOINTS": kv.endpoints[0]}
        subprocess.run(["sh", "-c", command_in(raised.value)], env=environment, check=True)
        assert kv.dict(prefix).snapshot() == repaired
