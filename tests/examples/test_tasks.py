"""The Serve application of the page on background tasks. `test_in_order` runs the page's other blocks."""

import json
from importlib.util import find_spec

import pytest

from tests.examples.blocks import example

pytestmark = [pytest.mark.cluster, pytest.mark.long(part="ray-libraries"), pytest.mark.timeout(600)]


@pytest.mark.skipif(find_spec("fastapi") is None, reason="needs pip install 'ray[serve]'")
def test_the_serve_application_is_redeployed_without_using_an_attempt(machine, one_member):
    def ask(method, path):
        return json.loads(machine.run(f"curl -s -X {method} 'localhost:8000/tasks{path}'"))

    program = example("tasks.md", "class Summaries")
    machine.run("etcray up --detach")
    machine.python(program.replace("sleep(2)", "sleep(600 if message.value == 'slow' else 2)"))
    printed = machine.run(example("tasks.md", "text=hello"))
    assert printed in ('"first""running""HELLO"false', '"first""waiting""HELLO"false')
    assert ask("GET", "/never") == "unknown"

    kept, cancelled = ask("POST", "?text=slow"), ask("POST", "?text=slow")
    machine.retry(f"curl -s localhost:8000/tasks/{kept} | grep running")
    assert ask("DELETE", f"/{cancelled}") is True
    assert "was cancelled" in ask("GET", f"/{cancelled}/result")["detail"]

    machine.python(program)
    assert ask("GET", f"/{kept}/result") == "SLOW"
    shown = json.loads(machine.run(f"etcray queue show summaries {kept} --json"))
    assert (shown["attempts"], shown["error"]) == (1, "")
