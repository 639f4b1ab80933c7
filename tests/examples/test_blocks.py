"""Every example has a test, and the examples that need no cluster."""

import re
import subprocess
from dataclasses import replace

from etcray.config import option_table, option_types
from tests.examples.blocks import OUTPUT_LANGUAGES, all_blocks, callers, example
from tests.manual.markdown import ROOT


def test_every_block_of_every_page_is_run_by_a_test():
    """See "Add an example to the manual" in actors/docs/development.md."""
    needed = [block for block in all_blocks() if block.language not in OUTPUT_LANGUAGES]
    assert len(needed) > 50
    taken = callers()
    assert not [str(block) for block in needed if block not in taken]


def test_ci_runs_the_test_command_of_the_readme():
    """A test cannot run it, because it runs the tests."""
    (extraction,) = re.findall(
        r"^test_command=\$\((.*)\) \|\|$", (ROOT / ".ci/run").read_text(), re.MULTILINE
    )
    found = subprocess.run(["bash", "-c", extraction], cwd=ROOT, capture_output=True, text=True, check=True)
    assert found.stdout == example("/README.md", "pytest")


def test_the_example_of_a_new_flag_declares_an_option():
    names = {"option": option_types.option, "integer": option_types.integer}
    exec(example("development.md", "max_txn_ops"), names)
    shown = names["max_txn_ops"].metadata[option_types.ROW]
    real = option_table.OPTIONS["max-txn-ops"]
    assert replace(real, type=shown.type, setting=shown.setting, within=shown.within) == real
