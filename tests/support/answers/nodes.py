"""Real two-node clusters for recording responses.

If the test archive supports security, it is enabled with the roles that Shardlift prints.
"""

import itertools
import json
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import replace
from pathlib import Path

import httpx

from shardlift.engine.roles import build_role, get_comparison_role, get_recovery_role, get_restore_role
from shardlift.model import EngineKind
from tests.support.answers.recording import ADMIN, COMPARER, MANAGER, READER, RESTORER, UPGRADER, RecordedClusterInfo
from tests.support.answers.scene_context import RecordingCluster
from tests.support.engine import secured
from tests.support.engine.cluster import LocalEngineCluster, run_real_cluster
from tests.support.engine.modules import install_reindex_module
from tests.support.engine.repositories import add_private_directory
from tests.support.fake_hosts.certificates import make_client_ssl_context

SECURED = ("opensearch:2.19.4", "opensearch:3.4.0", "elasticsearch:7.17.29", "elasticsearch:8.19.21")
PLAIN = ("opensearch:1.3.20", "elasticsearch:6.8.23", "elasticsearch:9.2.4")
_WITH_REINDEX = ("opensearch:2.19.4", "elasticsearch:7.17.29")
_EXTRA_ACCOUNTS = {
    UPGRADER: ("upgrader", "Another-horse-5"),
    RESTORER: ("restorer", "A-third-horse-2"),
    MANAGER: ("manager", "A-fourth-horse-6"),
    COMPARER: ("comparer", "The-last-horse-8"),
}
_CREDENTIALS = {ADMIN: secured.ADMIN, READER: secured.UPGRADE_ACCOUNT, **_EXTRA_ACCOUNTS}
# Without its tombstone, the files of a deleted index become a dangling index.
_SETTINGS = """
cluster.indices.tombstones.size: 1
cluster.routing.allocation.awareness.attributes: rack
indices.recovery.max_bytes_per_sec: 50mb
"""


@asynccontextmanager
async def run_recording_cluster(reference: str) -> AsyncIterator[RecordingCluster]:
    async with (
        (_run_secured_cluster if reference in SECURED else _run_unsecured_cluster)(reference) as cluster,
        cluster.create_client() as client,
    ):
        master = (await client.get("_cat/master?h=node")).text.strip()
        (other,) = set(cluster.urls) - {master}
        (node,) = (await client.get("_nodes/_local/settings")).json()["nodes"].values()
        facts = replace(cluster.facts, a=master, b=other, repositories=node["settings"]["path"]["repo"][-1])
        yield replace(cluster, facts=facts, urls={name: cluster.urls[name] for name in (master, other)})


def _configure_node(file: Path, name: str, directory: Path) -> None:
    text = file.read_text()
    if "path.repo" not in text:
        (directory / "snapshots").mkdir(exist_ok=True)
        (directory / "snapshots").chmod(0o777)
        text += f"path.repo: [{directory / 'snapshots'}]\n"
    file.write_text(f"{text}node.attr.rack: rack-of-{name}{_SETTINGS}")
    add_private_directory(file, directory / f"snapshots-of-{name}")


@asynccontextmanager
async def _run_unsecured_cluster(reference: str) -> AsyncIterator[RecordingCluster]:
    async def start_nodes(cluster: LocalEngineCluster) -> None:
        await cluster.create_nodes()
        for node in cluster.nodes:
            _configure_node(cluster.get_config_path(node), node.name, cluster.home)
        await cluster.bootstrap_nodes(*cluster.nodes)

    async with run_real_cluster(reference, count=2, boot=start_nodes) as cluster:
        facts = RecordedClusterInfo(
            reference, "", "", secured=False, reindex=False, repositories="", folder=str(cluster.home)
        )
        yield RecordingCluster(facts, {node.name: node.url for node in cluster.nodes})


def _warm_up_authentication(cluster: secured.SecuredCluster) -> None:
    """Authenticate every account on every node once.

    A node's first password check is slow, so a request with a short timeout could fail and go unrecorded.
    """
    with httpx.Client(verify=make_client_ssl_context(cluster.ca.file), timeout=60) as client:
        for node, credentials in itertools.product(cluster.nodes, _CREDENTIALS.values()):
            client.get(node.url, auth=credentials)


@asynccontextmanager
async def _run_secured_cluster(reference: str) -> AsyncIterator[RecordingCluster]:
    kind, reindex = EngineKind(reference.partition(":")[0]), reference in _WITH_REINDEX
    role = build_role(kind, upgrades=True)

    def configure_node(node: secured.SecuredNode) -> None:
        config, engine = node.home / "config", node.home / "engine"
        _configure_node(config / f"{kind}.yml", node.name, node.home.parent)
        if reindex and not (engine / "modules" / "reindex").exists():
            install_reindex_module(engine, reference)
        if kind is EngineKind.ELASTICSEARCH:
            users = "".join(
                f"{user}:{secured.hash_with_bcrypt(password)}\n" for user, password in _EXTRA_ACCOUNTS.values()
            )
            holders = f"upgrades:{UPGRADER},{RESTORER},{MANAGER}\nrestore:{MANAGER}\ncompare:{COMPARER}\n"
            for name, lines in (("users", users), ("users_roles", holders)):
                (config / name).write_text(f"{(config / name).read_text()}{lines}")
            roles = {"shardlift": build_role(kind), "upgrades": role, "compare": build_role(kind, samples=True)}
            roles["restore"] = get_restore_role(kind)
            (config / "roles.yml").write_text(
                "".join(f"{name}: {json.dumps(definition)}\n" for name, definition in roles.items())
            )

    with secured.run_secured_cluster(reference, count=2, before_start=configure_node) as cluster:
        if kind is EngineKind.OPENSEARCH:
            api = "/_plugins/_security/api"
            cluster.request("PUT", f"{api}/roles/upgrades", role).raise_for_status()
            cluster.request("PUT", f"{api}/roles/way_back", get_recovery_role(kind)).raise_for_status()
            cluster.request("PUT", f"{api}/roles/compare", get_comparison_role(kind)).raise_for_status()
            cluster.request("PUT", f"{api}/roles/restore", get_restore_role(kind)).raise_for_status()
            account_roles = {
                UPGRADER: ["upgrades"],
                RESTORER: ["upgrades", "way_back"],
                COMPARER: ["shardlift", "compare"],
            }
            account_roles[MANAGER] = [*account_roles[RESTORER], "restore"]
            for account, roles in account_roles.items():
                credentials = {"password": _EXTRA_ACCOUNTS[account][1], "opendistro_security_roles": roles}
                cluster.request("PUT", f"{api}/internalusers/{account}", credentials).raise_for_status()
        _warm_up_authentication(cluster)
        facts = RecordedClusterInfo(
            reference, "", "", secured=True, reindex=reindex, repositories="", folder=str(cluster.directory)
        )
        yield RecordingCluster(facts, {node.name: node.url for node in cluster.nodes}, _CREDENTIALS, cluster.ca.file)
