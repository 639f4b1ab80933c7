"""Real Serve applications, each on a machine of its own."""

from pathlib import Path

import pytest

from etcray_bench import failures
from tests.examples.blocks import example
from tests.examples.machine import Machine
from tests.manual.markdown import DOCS
from tests.serve import needs

pytestmark = [pytest.mark.cluster, pytest.mark.long(part="ray-libraries"), needs.SERVE]

PROGRAM = Path(__file__).with_name("disruptions.py")


@needs.RAY_2_55
def test_the_example_scales_from_zero(tmp_path):
    program = (DOCS / "examples/serve_tasks.py").read_text()
    shown = example("reference/serve-task-api.md", "etcray.serve.TaskAdapter")
    assert all(part in program for part in shown.split("\n\n"))
    with Machine(tmp_path) as machine:
        printed = machine.python(program)
    assert "replicas before: 0" in printed
    assert "SUCCESS {'words': 3}" in printed
    assert "FAILURE ValueError: the document is empty" in printed
    assert "replicas after: 1" in printed


@pytest.mark.timeout(600)
def test_every_task_ends_once_through_a_redeployment_and_kills(tmp_path):
    failures.expect("died", matching="who=member")
    with Machine(tmp_path) as machine:
        (machine.home / "program.py").write_text(PROGRAM.read_text())
        machine.start("python program.py disrupt", until="ready to be killed", seconds=360)
    with Machine(tmp_path) as machine:
        assert "every task has ended once" in machine.run("python program.py check")


@needs.RAY_2_55
def test_a_coroutine_comes_through_a_redeployment(tmp_path):
    with Machine(tmp_path) as machine:
        (machine.home / "program.py").write_text(PROGRAM.read_text())
        assert "came through: coroutine" in machine.run("python program.py coroutine")


@pytest.mark.timeout(300)
def test_exactly_the_bad_items_fail(tmp_path):
    with Machine(tmp_path) as machine:
        (machine.home / "program.py").write_text(PROGRAM.read_text())
        (machine.home / "bad_items.py").write_text((PROGRAM.parent.parent / "bad_items.py").read_text())
        assert "came through: bad items" in machine.run("python program.py mix")
