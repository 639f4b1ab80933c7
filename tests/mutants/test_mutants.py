"""The catalogue is in order, and the runner's verdicts are right. `.ci/long` runs the mutants."""

from __future__ import annotations

import subprocess
import sys
from collections import Counter
from pathlib import Path

import pytest

from tests.mutants.catalogue import MUTANTS, ROWS, SIMULATED, table
from tests.mutants.mutant import Edit, MisfitError, Mutant, mutated
from tests.mutants.runner import BROKEN, SURVIVED, run
from tests.mutants.workshop import ROOT
from tests.simulation.mutants import MUTANTS as PLANTED
from tests.suites import COLLECTED

_TEST = "tests/raft/test_properties.py::test_two_majorities_share_a_voter"
_QUORUM = "quorum.majority"


@pytest.mark.slow
@pytest.mark.parametrize("mutant", MUTANTS, ids=lambda mutant: mutant.name)
def test_mutant_fits_the_sources(mutant: Mutant) -> None:
    texts = mutated(ROOT, mutant)
    assert all(text != (ROOT / name).read_text() for name, text in texts.items())
    assert all(name.startswith(("actors/etcray/", "storage/etcray_storage/")) for name in texts)


def test_no_two_mutants_are_the_same() -> None:
    assert max(Counter(mutant.name for mutant in MUTANTS).values()) == 1
    assert max(Counter(mutant.edits for mutant in MUTANTS).values()) == 1


def test_every_row_is_explained_and_used() -> None:
    used = {row for mutant in MUTANTS for row in mutant.row.split(",")} | set(SIMULATED.values())
    assert used == ROWS.keys()


def test_the_simulations_own_mistakes_are_in_the_table() -> None:
    assert PLANTED.keys() == SIMULATED.keys()
    assert all(f"| {name} |" in table() for name in PLANTED)


def collected_in(files: list[str]) -> set[str]:
    options = ("--long", "--collect-only", "-q", "-p", "no:cacheprovider")
    return set(
        subprocess.run(
            [sys.executable, "-m", "pytest", *options, *files],
            cwd=ROOT,
            capture_output=True,
            text=True,
            check=True,
        ).stdout.splitlines()
    )


@pytest.mark.slow
def test_every_test_that_is_named_exists(request: pytest.FixtureRequest) -> None:
    named = {test for mutant in MUTANTS for test in mutant.caught_by}
    known = set(request.config.stash[COLLECTED])
    elsewhere = {test.partition("::")[0] for test in named} - {test.partition("::")[0] for test in known}
    if elsewhere:  # of a run of some tests only
        known |= collected_in(sorted(elsewhere))
    known |= {line.partition("[")[0] for line in known}
    known |= {line.partition("::")[0] for line in known}
    assert sorted(named - known) == []


@pytest.mark.slow
def test_what_changes_nothing_survives_and_what_is_no_program_is_broken(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    # Hypothesis warns there that a seed has no effect, which failed every test of every mutant.
    monkeypatch.setenv("CI", "true")
    harmless = Edit(_QUORUM, "    return voters // 2 + 1\n", "    return 1 + voters // 2\n")
    nameless = Edit(_QUORUM, "    return voters // 2 + 1\n", "    return undefined\n")
    misfit = Edit(_QUORUM, "no such text", "")
    mutants = [
        Mutant(name, "R2", (edit,), (_TEST,))
        for name, edit in (("harmless", harmless), ("nameless", nameless), ("misfit", misfit))
    ]
    results = run(mutants, jobs=1, tell=lambda _: None)
    verdicts = {result.name: result.verdict for result in results}
    assert verdicts == {"harmless": SURVIVED, "nameless": BROKEN, "misfit": BROKEN}, results


def test_a_mutant_fits_only_what_is_there_once(tmp_path: Path) -> None:
    (tmp_path / "actors").mkdir()
    source = "class A:\n    def f(self):\n        a = 1\n        a = 1\n\n\ndef f():\n    a = 1\n"
    (tmp_path / "actors/module.py").write_text(source)

    def text_with(where: str, old: str = "a = 1") -> str:
        texts = mutated(tmp_path, Mutant("one", "R2", (Edit(where, old, "a = 2"),), ()))
        return texts["actors/module.py"]

    assert text_with("module.f") == source[::-1].replace("1 = a", "2 = a", 1)[::-1]
    with pytest.raises(MisfitError, match="found 2 times"):
        text_with("A.f")
    with pytest.raises(MisfitError, match="2 things are called f"):
        text_with("f")
    with pytest.raises(MisfitError, match="0 things are called g"):
        text_with("g")
