"""The commands for single items and dead letters, and the listing of items."""

import json
import random

import pytest
from typer.testing import CliRunner

from etcray.cli.main import app
from etcray.client.objects import queue_listing, queue_status
from etcray.errors import CommandFailedError, OptionsError
from tests.suites import seeds


@pytest.fixture
def etcray(timed):
    def run(*words):
        arguments = ["queue", *words, "--endpoints", timed.endpoints[0]]
        return CliRunner().invoke(app, arguments, catch_exceptions=False).stdout

    return run


def test_an_item_is_shown_and_cancelled(timed, etcray):
    queue = timed.queue("q")
    queue.put(1, id="a/b")
    queue.get().nack("no such\nfile", 0)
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


def test_the_records_of_ended_items_are_discarded_page_by_page(timed, etcray, monkeypatch):
    monkeypatch.setattr(queue_status, "BATCH_ITEMS_MAX", 2)
    queue = timed.queue("q", max_attempts=1)
    ids = queue.put_many(range(6), ids=[*"abcdef"])
    done, failed, delayed, _running, cancelled = queue.get_many(5)
    done.ack(result=1)
    failed.nack()
    delayed.release(60)
    queue.cancel(cancelled.id)
    assert etcray("discard-all", "q").startswith("discarded")
    states = [queue.status(one).state for one in ids]
    assert states == ["unknown", "failed", "waiting", "running", "unknown", "waiting"]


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


def test_a_value_is_never_unpickled(timed, etcray, tmp_path):
    class Touches:
        def __reduce__(self):
            return (tmp_path / "unpickled").touch, ()

    timed.queue("q", codec="pickle").put(Touches(), id="a")
    assert "(a pickle)" in etcray("show", "q", "a")
    assert "(a pickle)" in etcray("items", "q", "ready")
    assert json.loads(etcray("items", "q", "ready", "--json"))["items"][0]["is_value_pickled"]
    assert not (tmp_path / "unpickled").exists()


def test_a_dead_letter_shows_its_value_and_traceback_as_harmless_text(timed, etcray):
    hostile = "\x1b[2J\x9b\u202e\r\nforged"
    with timed.queue("q", max_attempts=1) as queue:
        queue.put({"file": hostile}, id=hostile)
        with pytest.raises(OSError, match="forged"), queue.get():
            raise OSError(hostile)
    text = etcray("show", "q", hostile)
    assert '{"file": ' in text
    assert "in test_a_dead_letter_shows" in text
    for printed in (text, etcray("items", "q", "dead"), etcray("stats", "q")):
        assert all(line.isprintable() and not line.startswith("forged") for line in printed.split("\n"))
    shown = json.loads(etcray("show", "q", hostile, "--json"))
    (listed,) = json.loads(etcray("items", "q", "dead", "--json"))["items"]
    assert listed.items() <= shown.items()
    assert (listed["value"], "OSError" in listed["traceback"]) == ({"file": hostile}, True)


def test_the_command_pages_through_a_pack_and_shows_one_of_its_items(timed, etcray):
    ids = timed.queue("q").put_many(range(3))
    cursor = etcray("items", "q", "ready", "--limit=2").split()[-1]
    page = json.loads(etcray("items", "q", "ready", "--after", cursor, "--json"))
    assert ([one["id"] for one in page["items"]], page["next"]) == (ids[2:], None)
    assert json.loads(etcray("show", "q", ids[1], "--json"))["value"] == 1
    for wrong in (["done"], ["dead", "--after", cursor], ["dead", "--after=x"], ["dead", "--limit=1001"]):
        with pytest.raises(OptionsError, match="must be"):
            etcray("items", "q", *wrong)


def test_only_the_named_dead_letters_are_deleted(timed, etcray):
    with timed.queue("q", max_attempts=1) as queue:
        ids = [queue.put(1), queue.put(2, id="a/b"), queue.put(3), queue.put(4, delay=3600)]
        for message in queue.get_many(3):
            message.nack("no")
    for wrong in ([], [ids[0], "--all"]):
        with pytest.raises(OptionsError, match="either"):
            etcray("delete-dead", "q", *wrong)
    with pytest.raises(CommandFailedError, match="nothing was deleted"):
        etcray("delete-dead", "q", *ids)
    assert etcray("delete-dead", "q", *ids[:2]) == "deleted 2 dead letters\n"
    assert [one.id for one in queue.items("dead").items] == ids[2:3]
    assert etcray("delete-dead", "q", "--all") == "deleted 1 dead letter\n"
    assert (queue.stats().dead, queue.stats().delayed) == (0, 1)


@pytest.mark.slow
@pytest.mark.parametrize("seed", seeds(1, long=10))
def test_pages_of_any_size_list_each_item_once(timed, seed, monkeypatch):
    rng, held = random.Random(seed), []
    expected = {"ready": {}, "delayed": {}, "active": {}, "dead": {}}
    with timed.queue("a/b", max_attempts=1) as queue:
        for step in range(25):
            values, delay = [rng.random() for _ in range(rng.randrange(1, 9))], rng.choice((0, 0, 1e-6, 3600))
            expected["delayed" if delay > 1 else "ready"] |= zip(
                queue.put_many(values, delay), values, strict=True
            )
            expected["ready"][queue.put(step, id=f"%/:é {step}", priority=rng.randrange(10))] = step
            for message in queue.get_many(rng.randrange(1, 5), timeout=0):
                state = rng.choice(("active", "dead"))
                expected[state][message.id] = expected["ready"].pop(message.id)
                held.append(message) if state == "active" else message.nack("no")
        queue.put(0, 1e-6, id="due")
        expected["ready"]["due"] = 0
        for state, items in expected.items():
            found, after = [], None
            while not found or after:
                page = queue.items(state, limit := rng.choice((1, 3, 40)), after=after)
                assert len(page.items) == limit or (page.next is None and 0 < len(page.items) < limit)
                found, after = found + [(one.id, one.value) for one in page.items], page.next
            assert sorted(found) == sorted(items.items())
        monkeypatch.setattr(queue_listing, "PAGE_BYTES_MAX", 1)
        assert len(queue.items("ready").items) == 1


def test_a_mistyped_name_or_id_is_told(timed, etcray):
    arguments = ["queue", "stats", "typo", "--endpoints", timed.endpoints[0]]
    assert "'typo' is empty or does not exist" in CliRunner().invoke(app, arguments).stderr
    queue = timed.queue("q", max_attempts=1)
    queue.put(1, id="a")
    queue.get().nack()
    with pytest.raises(CommandFailedError, match="has no item 'typo'"):
        etcray("retry", "q", "a", "typo")
    assert queue.stats().dead == 1
