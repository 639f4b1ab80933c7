"""What the build does when it cannot compile. Nothing is compiled here."""

from __future__ import annotations

import runpy
import shutil
import sysconfig
from pathlib import Path
from types import SimpleNamespace

import pytest

pytest.importorskip("hatchling")

pytestmark = pytest.mark.slow

ROOT = Path(__file__).parents[2]


@pytest.fixture
def build(monkeypatch):
    """Runs the hook with a mypyc that fails. Returns its warnings."""
    monkeypatch.delenv("ETCRAY_COMPILE", raising=False)
    hook = runpy.run_path(str(ROOT / ".build" / "compiled.py"))["CompiledModules"]
    names = hook.initialize.__globals__
    monkeypatch.setitem(names, "_SETUP", "raise SystemExit('wire.py:1: error: not compilable')")
    monkeypatch.setitem(names, "packages_of", lambda root: [])

    def run():
        warnings, data = [], {"force_include": {}}
        built = hook(str(ROOT), {}, None, None, "", "wheel", SimpleNamespace(display_warning=warnings.append))
        built.initialize("standard", data)
        built.finalize("standard", data, "")
        assert list(data.pop("force_include").values()) == ["etcray/release.marshal"]
        assert data == {}
        return "\n".join(warnings)

    return run


def test_a_failure_of_mypyc_fails_the_build_unless_the_user_opts_out(build, monkeypatch):
    if not shutil.which("gcc") or not Path(sysconfig.get_path("include"), "Python.h").exists():
        pytest.skip("needs gcc and Python's headers")
    monkeypatch.setenv("CC", "gcc")
    with pytest.raises(Exception, match=r"(?s)not compilable.*set ETCRAY_COMPILE=0"):
        build()
    monkeypatch.setenv("ETCRAY_COMPILE", "0")
    assert "ETCRAY_COMPILE=0 is set" in build()


def test_without_a_compiler_the_build_goes_on(build, monkeypatch, tmp_path):
    monkeypatch.setenv("CC", str(tmp_path / "no-such-compiler"))
    assert "there is no C compiler" in build()
