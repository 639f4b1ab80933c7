"""The runner reports what fails, and keeps examples away from the real machine."""

import os
import socket
from pathlib import Path

import pytest

from tests.examples import blocks


@pytest.mark.parametrize("script", ["false\ntrue", "false | cat", "x=$(false)", "false && true", "! true"])
def test_any_failing_command_fails_the_script(machine, script):
    with pytest.raises(AssertionError, match="exit code 1"):
        machine.run(script)


def test_variables_and_the_directory_last_from_one_script_to_the_next(machine):
    machine.run("mkdir sub && cd sub\ngreeting='hello world'")
    assert machine.run('echo "$greeting" "$PWD"') == "hello world /var/home/sub\n"


def test_the_machine_has_its_own_ports_processes_and_var(machine):
    with socket.create_server(("127.0.0.1", 0)) as server:
        machine.python(f"import socket; socket.create_server({server.getsockname()}).close()")
    assert machine.run("readlink /proc/self/ns/pid").strip() != os.readlink("/proc/self/ns/pid")
    machine.run("echo kept >/var/backups/etcray-example")
    assert (machine.var / "backups/etcray-example").read_text() == "kept\n"
    assert not Path("/var/backups/etcray-example").exists()


def test_prompts_are_answered(machine):
    script = "python -c 'from getpass import getpass; print(getpass(), getpass())'"
    assert machine.run(script, answers=["one", "two"]) == "one two\n"


def test_a_foreground_command_ends_with_ctrl_c(machine):
    script = "bash -c 'trap \"echo stopped; exit 0\" INT; echo ready; while true; do sleep 0.1; done'"
    assert machine.start(script, until="ready").interrupt() == "ready\nstopped\n"


def test_calls_are_found_in_the_source_and_must_match_one_block(tmp_path):
    test = tmp_path / "test_page.py"
    source = "from tests.examples.blocks import example\ndef test_it():\n    example('quick-start.md', {})\n"
    test.write_text(source.format("'etcray put'"))
    ((block, callers),) = blocks.callers(tmp_path).items()
    assert (block.page, callers) == ("actors/docs/quick-start.md", [f"{tmp_path.name}/test_page.py::test_it"])
    for words in ("'etcray'", "'no such words'", "variable"):
        test.write_text(source.format(words))
        with pytest.raises(LookupError):
            blocks.callers(tmp_path)
