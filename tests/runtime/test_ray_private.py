"""What happens when Ray has lost one of the private names that etcray uses. Each test removes it from Ray."""

from __future__ import annotations

import builtins
import inspect
import os
import re
import signal
import sys
import threading
from functools import reduce
from importlib import import_module
from types import SimpleNamespace

import pytest
import ray

from etcray.runtime import autoscaler, ray_connection, ray_private, ray_runtime, ray_settings
from etcray.runtime.ray_private import MissingNameError
from etcray.supervisor.placement.machines import Machines
from etcray.supervisor.runtime import RayRuntime
from etcray.support.clean_output import ray_messages_on_stderr

TOKEN = {"RAY_AUTH_MODE": "token", "RAY_AUTH_TOKEN_PATH": "/its/token", "RAY_AUTH_TOKEN": None}
NODE = "ray._private.node:Node"
SERVICES = "ray._private.services"
BUILDER = "_build_python_executable_command_memory_profileable"


@pytest.fixture
def remove(monkeypatch):
    """Takes `MODULE`, or `MODULE:ATTRIBUTE.ATTRIBUTE`. The name must exist."""

    def remove(path):
        module, _, attributes = path.partition(":")
        found = import_module(module)
        if not attributes:
            monkeypatch.setitem(sys.modules, module, None)
            return
        *owners, name = attributes.split(".")
        owner = reduce(getattr, owners, found)
        monkeypatch.delattr(owner if name in vars(owner) else type(owner), name)

    handler = signal.getsignal(signal.SIGTERM)
    for variable in (*TOKEN, "UV_RUN_RECURSION_DEPTH", "RAY_ENABLE_WINDOWS_OR_OSX_CLUSTER"):
        monkeypatch.delenv(variable, raising=False)
    yield remove
    signal.signal(signal.SIGTERM, handler)


@pytest.fixture
def no_reload(monkeypatch):
    """This process may be connected."""
    monkeypatch.setattr(ray_private, "reload_settings", lambda *_: None)


def start(changes=None, **options):
    with ray_settings.settings(changes or {}, **{"on_loopback": True, "is_new": True} | options):
        pass


@pytest.mark.parametrize("name", ["Config", "AuthenticationTokenLoader"])
def test_without_reloading_a_token_has_to_be_in_the_environment(remove, monkeypatch, name):
    remove(f"ray._raylet:{name}")
    before = dict(os.environ)
    with pytest.raises(MissingNameError, match=rf"has no ray._raylet.{name}.*RAY_AUTH_TOKEN_PATH=/its/token"):
        start(TOKEN, is_new=False)
    with pytest.raises(MissingNameError, match="RAY_AUTH_TOKEN_PATH=FILE_WITH_A_SECRET"):
        start(TOKEN)
    assert dict(os.environ) == before
    start({"RAY_worker_niceness": "0"})
    monkeypatch.setenv("RAY_AUTH_MODE", "token")
    monkeypatch.setenv("RAY_AUTH_TOKEN_PATH", "/its/token")
    start(TOKEN, is_new=False)


def test_a_join_names_what_is_missing_and_does_not_doubt_that_ray_runs(remove, monkeypatch):
    remove("ray._raylet:Config")
    monkeypatch.setattr(ray, "shutdown", lambda: None)
    with pytest.raises(MissingNameError, match=r"^Ray \S+ has no .* or Ray 2\.\d+$"):
        ray_connection._join("auto", "/its/token")


@pytest.mark.usefixtures("no_reload")
def test_an_own_ray_never_leaves_loopback_in_silence(remove, monkeypatch):
    remove("ray._private.ray_constants:ENABLE_RAY_CLUSTER")
    with pytest.raises(MissingNameError, match="Set RAY_ENABLE_WINDOWS_OR_OSX_CLUSTER=0"):
        start({"RAY_ENABLE_WINDOWS_OR_OSX_CLUSTER": "0"})
    start(is_new=False)
    monkeypatch.setenv("RAY_ENABLE_WINDOWS_OR_OSX_CLUSTER", "0")
    start()


@pytest.mark.usefixtures("no_reload")
def test_the_switch_for_uploads_is_missed_only_under_uv_run(remove, monkeypatch):
    remove("ray._private.ray_constants:RAY_ENABLE_UV_RUN_RUNTIME_ENV")
    start()
    monkeypatch.setenv("UV_RUN_RECURSION_DEPTH", "1")
    with pytest.raises(MissingNameError, match="Set RAY_ENABLE_UV_RUN_RUNTIME_ENV=0"):
        start()
    monkeypatch.setenv("RAY_ENABLE_UV_RUN_RUNTIME_ENV", "0")
    start()


def replaced_at_a_start():
    """Which of Ray's functions are."""
    from ray._private import node, services

    def functions():
        return {(owner, name): one for owner in (services, node.Node) for name, one in vars(owner).items()}

    before = functions()
    with ray_settings.settings({}, on_loopback=True, is_new=True, alone=True):
        replaced = {key[1] for key, value in functions().items() if value is not before.get(key)}
    assert functions() == before
    return replaced


@pytest.mark.usefixtures("no_reload")
@pytest.mark.skipif(not hasattr(ray._raylet, "persist_port"), reason="this Ray keeps its agents in any case")
@pytest.mark.parametrize(
    ("path", "kept"),
    [
        (f"{SERVICES}:start_ray_process", {"start_ray_process"}),
        *((f"{NODE}.{name}", {name}) for name in ("start_monitor", "start_log_monitor", "start_api_server")),
        (f"{NODE}.start_raylet", {"start_raylet", BUILDER}),
        (f"{SERVICES}:{BUILDER}", {"start_raylet", BUILDER}),
        *(
            (f"ray._raylet:{name}", {"start_raylet", BUILDER})
            for name in ("persist_port", "get_port_filename", "RUNTIME_ENV_AGENT_PORT_NAME")
        ),
        *((f"ray._raylet:{name}", {"start_raylet", BUILDER}) for name in ray_private._AGENT_PORTS),
        (NODE, {"start_raylet", BUILDER, "start_monitor", "start_log_monitor", "start_api_server"}),
    ],
)
def test_a_start_does_without_the_saving_whose_name_is_missing(remove, monkeypatch, path, kept):
    usual = replaced_at_a_start()
    assert kept <= usual
    if path == NODE:
        monkeypatch.setattr("ray._private.node.Node", type("Other", (), {}))
    else:
        remove(path)
    assert replaced_at_a_start() == usual - kept


def test_a_node_without_the_attributes_for_port_files_keeps_its_agents(monkeypatch):
    from ray._private import node, services

    monkeypatch.setattr(services, BUILDER, lambda component: ["own", component])
    commands = []
    monkeypatch.setattr(
        node.Node, "start_raylet", lambda _: commands.append(getattr(services, BUILDER)("dashboard_agent"))
    )
    with ray_settings.with_idle_agents():
        node.Node.start_raylet(SimpleNamespace())
    assert commands == [["own", "dashboard_agent"]]


def test_ray_knows_the_keywords_for_its_directories():
    known = inspect.getsource(ray._private.worker.init)
    assert all(f'"{name}"' in known for name in ray_private.directory_options("files", "objects"))
    assert ray_private.directory_options("files", None).keys() == {"_temp_dir"}


def test_the_dashboard_is_tried_if_ray_does_not_list_its_packages(monkeypatch):
    monkeypatch.setitem(sys.modules, "ray.dashboard.optional_deps", None)
    assert not ray_private.lacks_dashboard_packages()


def test_token_authentication_is_read_from_the_environment(remove, monkeypatch):
    remove("ray._private.authentication.authentication_utils:is_token_auth_enabled")
    assert not ray_private.has_token_authentication()
    monkeypatch.setenv("RAY_AUTH_MODE", "token")
    assert ray_private.has_token_authentication()


def test_ray_client_is_recognised_by_its_own_state_or_not_at_all(remove, monkeypatch):
    from ray.util.client import ray as clients

    remove("ray._private.client_mode_hook:client_mode_should_convert")
    assert not ray_runtime.is_client()
    monkeypatch.setattr(type(clients), "is_connected", lambda _: True)
    assert ray_runtime.is_client()
    remove("ray.util.client")
    assert not ray_runtime.is_client()
    with pytest.raises(MissingNameError, match="to work through Ray Client"):
        ray_private.client_connection()


@pytest.mark.parametrize("name", ["_conn_str", "_client_id"])
def test_a_connection_of_ray_client_that_cannot_be_identified_is_refused(monkeypatch, name):
    from ray.util.client import ray as clients

    worker = SimpleNamespace(_conn_str="head:10001", _client_id="7")
    monkeypatch.setattr(clients.get_context(), "client_worker", worker)
    assert ray_private.client_connection() == ("head:10001", "7")
    delattr(worker, name)
    with pytest.raises(MissingNameError, match=f"has no {name} in its client.*Run this on a node"):
        ray_private.client_connection()


@pytest.mark.parametrize("name", ["", ":pin_runtime_env_uri", ":package_exists", ":upload_package_to_gcs"])
def test_without_uploads_etcray_has_to_be_installed_on_the_nodes(remove, name):
    remove(f"ray._private.runtime_env.packaging{name}")
    with pytest.raises(MissingNameError, match=f"packaging{name.replace(':', '.')}, .*Install etcray on all"):
        ray_runtime.upload_package("gcs://package.zip", b"")


def test_the_log_directory_is_derived_from_public_names(remove, monkeypatch):
    context = SimpleNamespace(get_temp_dir=lambda: "/ray", get_session_name=lambda: "session")
    monkeypatch.setattr(ray, "get_runtime_context", lambda: context)
    remove("ray._private.worker:global_worker")
    assert ray_private.logs_finder()() == "/ray/session/logs"


@pytest.mark.parametrize(
    ("path", "use"),
    [
        ("ray._private.state:state.actor_table", autoscaler.live_actors),
        ("ray._private.worker:global_worker", autoscaler.node_usage),
        ("ray.core.generated.autoscaler_pb2", autoscaler.node_usage),
        ("ray.core.generated.autoscaler_pb2:IDLE", autoscaler.node_usage),
        ("ray._raylet:IMPLICIT_RESOURCE_PREFIX", lambda: autoscaler.NodeRequest("jobs", 3, "")),
    ],
)
def test_work_with_the_autoscaler_names_what_it_lacks(remove, path, use):
    remove(path)
    with pytest.raises(MissingNameError, match=re.escape(f"has no {path.replace(':', '.')}")):
        use()


@pytest.mark.parametrize(
    "path",
    [
        "ray._private.state:state._connect_and_get_accessor",
        "ray._raylet:GlobalStateAccessor",
        "ray.core.generated.gcs_pb2:WorkerTableData",
    ],
)
def test_the_lookup_of_a_death_names_what_it_lacks(remove, path):
    remove(path)
    with pytest.raises(MissingNameError, match=f"has no {path.replace(':', '.')}.* why an actor has died"):
        ray_private.worker_exit("")


def test_nodes_are_listed_although_drains_cannot_be_seen(remove, monkeypatch):
    remove("ray._private.state:state.get_draining_nodes")
    monkeypatch.setattr(ray_runtime, "living_nodes", lambda: [{"NodeID": "a"}])
    monkeypatch.setattr(ray_runtime, "own_node", lambda: "a")
    machines = Machines(RayRuntime({}))
    machines.poll()
    assert machines.listed == ({"NodeID": "a"},)
    assert "get_draining_nodes, which etcray needs to move leaders" in machines.warning


def test_what_ray_prints_stays_out_of_the_output_of_a_command(capsys, monkeypatch):
    from ray._private.worker import print_to_stdstream

    monkeypatch.setattr(builtins, "print", print)  # Ray replaces it at its first message
    message = {"lines": ["A worker died"], "pid": "raylet", "is_err": False}
    with ray_messages_on_stderr():
        for target, arguments in ((print_to_stdstream, (message, False)), (lambda: print("[]"), ())):
            thread = threading.Thread(target=target, args=arguments)
            thread.start()
            thread.join()
        print("{}")
    out, err = capsys.readouterr()
    assert (out, "A worker died" in err) == ("[]\n{}\n", True)


@pytest.mark.parametrize(
    "path", [f"{SERVICES}:start_ray_process", "ray._private.ray_constants:PROCESS_TYPE_DASHBOARD"]
)
def test_no_dashboard_starts_that_would_contact_cloud_providers(remove, path):
    remove(path)
    with pytest.raises(MissingNameError, match="cloud providers"), ray_private.with_dashboard_variables({}):
        pass
