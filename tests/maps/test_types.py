"""What a type checker knows of a user's calls. The project's own run of mypy checks `typed_program`."""

from __future__ import annotations

import inspect
from importlib.resources import files

from etcray import Cluster
from etcray.config.launch_keywords import LaunchKeywords
from etcray.maps.calls import MapKeywords


def test_the_declared_keywords_are_those_that_the_calls_take():
    def keywords(function):
        parameters = inspect.signature(function).parameters.values()
        return {one.name for one in parameters if one.kind is one.KEYWORD_ONLY}

    assert keywords(Cluster.launch) == {*LaunchKeywords.__annotations__, "timeout"}
    assert keywords(Cluster.map) == {*MapKeywords.__annotations__, "batch_size", "on_error"}


def test_the_packages_declare_their_types():
    assert all(files(package).joinpath("py.typed").is_file() for package in ("etcray", "etcray_storage"))
