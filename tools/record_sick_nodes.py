"""Record how real nodes respond when one is paused, has no master, or no longer accepts the account.

Run this as root. It writes tests/data/sick_nodes, and takes about three minutes for each release.

Usage: .venv/bin/python -m tools.record_sick_nodes
"""

import json
import os
import signal
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import httpx

from shardlift.engine import calls
from shardlift.engine.roles import build_role
from shardlift.model import EngineKind
from tests.support.answers.recording import PLACEHOLDER_DIR, format_request
from tests.support.answers.sick_nodes import RELEASES, get_recording_path
from tests.support.engine import secured
from tests.support.fake_hosts.certificates import make_client_ssl_context

_LOGIN = ("stored", "In-the-index-7")
_HEALTH = calls.build_health_call(wait_stable=False, wait_status=None, wait_nodes=0, timeout_s=0)
_CALLS = (calls.ROOT, calls.IDENTITY, calls.ALIVE, _HEALTH, calls.MEMBERS, calls.NODES, calls.SETTINGS)
_BOOT_TIMEOUT_S = 300
_STEP_DOWN_S = 5

Responses = dict[str, tuple[int, str]]


def fetch_responses(cluster: secured.SecuredCluster, node: secured.SecuredNode) -> Responses:
    """Send all requests at once, because the master removes a paused node after half a minute."""

    def send(call: calls.Call) -> tuple[int, str]:
        params = {**call.params, **({"master_timeout": "4s"} if call.accepts_master_timeout else {})}
        tls = make_client_ssl_context(cluster.ca.file)
        response = httpx.get(node.url + call.path, params=params, auth=_LOGIN, verify=tls, timeout=90)
        print(f"{response.status_code} after {response.elapsed.total_seconds():.1f} s: {call.path}")
        return response.status_code, response.text.replace(str(cluster.directory), PLACEHOLDER_DIR)

    with ThreadPoolExecutor(len(_CALLS)) as threads:
        return dict(zip(map(format_request, _CALLS), threads.map(send, _CALLS), strict=True))


def set_account_roles(cluster: secured.SecuredCluster, kind: EngineKind, roles: list[str] | None) -> None:
    """Store the account in the security index, or delete it if `roles` is None."""
    api, users, field = "/_plugins/_security/api", "internalusers", "opendistro_security_roles"
    if kind is EngineKind.ELASTICSEARCH:
        api, users, field = "/_security", "user", "roles"
    role_path = f"{api}/{'role' if kind is EngineKind.ELASTICSEARCH else 'roles'}/stored"
    cluster.request("PUT", role_path, build_role(kind, upgrades=True)).raise_for_status()
    body = None if roles is None else {"password": _LOGIN[1], field: roles}
    cluster.request("PUT" if body else "DELETE", f"{api}/{users}/{_LOGIN[0]}", body).raise_for_status()


def record_states(cluster: secured.SecuredCluster, kind: EngineKind) -> Iterator[tuple[str, Responses]]:
    elected = cluster.request("GET", "/_cat/master?h=node").text.strip()
    master, other = sorted(cluster.nodes, key=lambda node: node.name != elected)
    for state, roles in (("no_privileges", []), ("deleted_account", None), ("healthy", ["stored"])):
        set_account_roles(cluster, kind, roles)
        yield state, fetch_responses(cluster, master)
    fetch_responses(cluster, other)  # this node now has the account in its cache
    assert other.process is not None
    os.killpg(other.process.pid, signal.SIGSTOP)
    yield "other_node_paused", fetch_responses(cluster, master)
    os.killpg(other.process.pid, signal.SIGCONT)
    secured.stop_node(master)
    time.sleep(_STEP_DOWN_S)
    yield "lost_master", fetch_responses(cluster, other)
    secured.stop_node(other)
    secured.start_node(other)
    for _ in range(_BOOT_TIMEOUT_S):
        with suppress(httpx.ConnectError):
            yield "started_without_master", fetch_responses(cluster, other)
            return
        time.sleep(1)
    raise TimeoutError(f"{other.name} did not start")


def main() -> None:
    for reference in RELEASES:
        with secured.run_secured_cluster(reference, count=2) as cluster:
            states = dict(record_states(cluster, EngineKind(reference.partition(":")[0])))
        get_recording_path(reference).write_text(json.dumps(states, indent=1) + "\n")


if __name__ == "__main__":
    main()
