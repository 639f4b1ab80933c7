"""`etcray queue show` and `cancel`."""

import json

import pytest
from typer.testing import CliRunner

from etcray.cli.main import app
from etcray.errors import CommandFailedError, OptionsError


@pytest.fixture
def etcray(timed):
    def run(*words):
        arguments = ["queue", *words, "--endpoints", timed.endpoints[0]]
        return CliRunner().invoke(app, arguments, catch_exceptions=False).stdout

    return run


def test_an_item_is_shown_and_cancelled(timed, etcray):
    queue = timed.queue("q")
    queue.put(1, id="a/b")
    queue.get().nack("no such\nfile")
    queue.get().ack(result={"size": 3})
    shown = json.loads(etcray("show", "q", "a/b", "--json"))
    assert (shown["state"], shown["attempts"], shown["result"]) == ("done", 2, {"size": 3})
    assert " ".join(etcray("show", "q", "a/b").split()).endswith('error no such file result {"size": 3}')
    with pytest.raises(CommandFailedError, match="not cancelled: its state is done"):
        etcray("cancel", "q", "a/b")

    waiting = queue.put(2)
    assert etcray("cancel", "q", waiting) == f"cancelled {waiting}\n"
    assert json.loads(etcray("cancel", "q", waiting, "--json")) == {"id": waiting, "state": "cancelled"}
    assert queue.stats().unfinished == 0


@pytest.mark.parametrize("command", ["show", "cancel"])
def test_an_unknown_item_is_an_error(etcray, command):
    with pytest.raises(CommandFailedError, match="has no item 'a'"):
        etcray(command, "q", "a")
    with pytest.raises(OptionsError, match="an id must have"):
        etcray(command, "q", "")


def test_a_result_is_never_unpickled(timed, etcray, tmp_path):
    class Touches:
        def __reduce__(self):
            return (tmp_path / "unpickled").touch, ()

    queue = timed.queue("q", codec="pickle")
    queue.put(1, id="a")
    queue.get().ack(result=Touches())
    assert "(a pickle)" in etcray("show", "q", "a")
    assert json.loads(etcray("show", "q", "a", "--json"))["is_result_pickled"]
    assert not (tmp_path / "unpickled").exists()
