import pytest

from tests.examples.machine import Machine


@pytest.fixture
def machine(tmp_path):
    """A machine for one test, on which nothing runs yet."""
    with Machine(tmp_path) as machine:
        yield machine


@pytest.fixture
def one_member(machine):
    """For examples in which the number of members does not matter. Each takes a second to start."""
    machine.run("export ETCRAY_NODES=1")


@pytest.fixture(scope="module")
def serving(tmp_path_factory):
    """A machine with the cluster of a plain `etcray up` and its history, shared by the tests of a file."""
    with Machine(tmp_path_factory.mktemp("serving")) as machine:
        machine.run("etcray up --detach && etcray sql 'SELECT 1'")
        yield machine
