"""Real two-node clusters for recording responses.

If the test archive supports security, it is enabled with the roles that Shardlift prints.
"""

from __future__ import annotations

import itertools
import json
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import replace
from pathlib import Path

import httpx

from shardlift.engine.roles import comparison_role, restore_role, role_of, way_back_role
from shardlift.model import EngineKind
from tests.support.answers.recording import ADMIN, COMPARER, MANAGER, READER, RESTORER, UPGRADER, Facts
from tests.support.answers.stage import Running
from tests.support.engine import secured
from tests.support.engine.cluster import RealCluster, real_cluster
from tests.support.engine.reindex_module import add_reindex
from tests.support.engine.repositories import add_private_directory
from tests.support.fake_hosts.certificates import trusting

SECURED = ("opensearch:2.19.4", "opensearch:3.4.0", "elasticsearch:7.17.29", "elasticsearch:8.19.21")
PLAIN = ("opensearch:1.3.20", "elasticsearch:6.8.23", "elasticsearch:9.2.4")
_WITH_REINDEX = ("opensearch:2.19.4", "elasticsearch:7.17.29")
_OWN = {
    UPGRADER: ("upgrader", "Another-horse-5"),
    RESTORER: ("restorer", "A-third-horse-2"),
    MANAGER: ("manager", "A-fourth-horse-6"),
    COMPARER: ("comparer", "The-last-horse-8"),
}
_LOGINS = {ADMIN: secured.ADMIN, READER: secured.LOGIN, **_OWN}
# Without tombstones, the files of a deleted index become a dangling index.
_SETTINGS = """
cluster.indices.tombstones.size: 0
cluster.routing.allocation.awareness.attributes: rack
indices.recovery.max_bytes_per_sec: 50mb
"""


@asynccontextmanager
async def running(reference: str) -> AsyncIterator[Running]:
    async with (_secured if reference in SECURED else _plain)(reference) as found, found.client() as client:
        master = (await client.get("_cat/master?h=node")).text.strip()
        (other,) = set(found.urls) - {master}
        (node,) = (await client.get("_nodes/_local/settings")).json()["nodes"].values()
        facts = replace(found.facts, a=master, b=other, repositories=node["settings"]["path"]["repo"][-1])
        yield replace(found, facts=facts, urls={name: found.urls[name] for name in (master, other)})


def _configure(file: Path, name: str, folder: Path) -> None:
    text = file.read_text()
    if "path.repo" not in text:
        (folder / "snapshots").mkdir(exist_ok=True)
        (folder / "snapshots").chmod(0o777)
        text += f"path.repo: [{folder / 'snapshots'}]\n"
    file.write_text(f"{text}node.attr.rack: rack-of-{name}{_SETTINGS}")
    add_private_directory(file, folder / f"snapshots-of-{name}")


@asynccontextmanager
async def _plain(reference: str) -> AsyncIterator[Running]:
    async def boot(cluster: RealCluster) -> None:
        await cluster.create()
        for node in cluster.nodes:
            _configure(cluster.yml(node), node.name, cluster.home)
        await cluster.start_first(*cluster.nodes)

    async with real_cluster(reference, count=2, boot=boot) as cluster:
        facts = Facts(reference, "", "", secured=False, reindex=False, repositories="", folder=str(cluster.home))
        yield Running(facts, {node.name: node.url for node in cluster.nodes})


def _log_in_everywhere(cluster: secured.SecuredCluster) -> None:
    """Authenticate every account on every node once.

    A node's first password check is slow, so a request with a short timeout could fail and go unrecorded.
    """
    with httpx.Client(verify=trusting(cluster.authority.file), timeout=60) as client:
        for node, login in itertools.product(cluster.nodes, _LOGINS.values()):
            client.get(node.url, auth=login)


@asynccontextmanager
async def _secured(reference: str) -> AsyncIterator[Running]:
    kind, reindex = EngineKind(reference.partition(":")[0]), reference in _WITH_REINDEX
    role = role_of(kind, upgrades=True)

    def before_start(node: secured.SecuredNode) -> None:
        config, engine = node.home / "config", node.home / "engine"
        _configure(config / f"{kind}.yml", node.name, node.home.parent)
        if reindex and not (engine / "modules" / "reindex").exists():
            add_reindex(engine, reference)
        if kind is EngineKind.ELASTICSEARCH:
            users = "".join(f"{user}:{secured.bcrypt(password)}\n" for user, password in _OWN.values())
            holders = f"upgrades:{UPGRADER},{RESTORER},{MANAGER}\nrestore:{MANAGER}\ncompare:{COMPARER}\n"
            for name, lines in (("users", users), ("users_roles", holders)):
                (config / name).write_text(f"{(config / name).read_text()}{lines}")
            roles = {"shardlift": role_of(kind), "upgrades": role, "compare": role_of(kind, samples=True)}
            roles["restore"] = restore_role(kind)
            (config / "roles.yml").write_text("".join(f"{name}: {json.dumps(one)}\n" for name, one in roles.items()))

    with secured.secured_cluster(reference, count=2, before_start=before_start) as cluster:
        if kind is EngineKind.OPENSEARCH:
            api = "/_plugins/_security/api"
            cluster.call("PUT", f"{api}/roles/upgrades", role).raise_for_status()
            cluster.call("PUT", f"{api}/roles/way_back", way_back_role(kind)).raise_for_status()
            cluster.call("PUT", f"{api}/roles/compare", comparison_role(kind)).raise_for_status()
            cluster.call("PUT", f"{api}/roles/restore", restore_role(kind)).raise_for_status()
            held = {UPGRADER: ["upgrades"], RESTORER: ["upgrades", "way_back"], COMPARER: ["shardlift", "compare"]}
            held[MANAGER] = [*held[RESTORER], "restore"]
            for by, roles in held.items():
                login = {"password": _OWN[by][1], "opendistro_security_roles": roles}
                cluster.call("PUT", f"{api}/internalusers/{by}", login).raise_for_status()
        _log_in_everywhere(cluster)
        facts = Facts(reference, "", "", secured=True, reindex=reindex, repositories="", folder=str(cluster.folder))
        yield Running(facts, {node.name: node.url for node in cluster.nodes}, _LOGINS, cluster.authority.file)
