"""Tests for `cluster adopt` and `cluster forget`, using fake nodes."""

import asyncio
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from shardlift.backends.composite import open_home_service
from shardlift.config.settings import Settings
from shardlift.errors import BusyError, NotFoundError, UsageError
from shardlift.model import REBALANCE, Access, NewHost, Policy, SnapshotSettings, TaskStatus
from shardlift.model.requests import Control, MigrateRequest, ReplaceRequest, UpgradeKind, UpgradeRequest
from shardlift.store.encryption import Encryption
from shardlift.store.hooks import decrypt_connection_settings, encrypt_connection_settings
from shardlift.store.journal import Journal
from tests.support.clusters.adopted_nodes import NAMES, AdoptableCluster, start
from tests.support.clusters.engine_servers import find_unused_url
from tests.support.clusters.rest_cluster import RestCluster, RestNode, serve_cluster
from tests.support.clusters.samples import make_image, make_task
from tests.support.remedies.remedy_parser import extract_shell_commands
from trials.path_controls import control_path

pytestmark = pytest.mark.slow

Command = Callable[..., tuple[int, Any, str]]

__all__ = ["start"]


def test_cluster_show_does_not_fetch_node_list_per_node(
    shardlift: Command, start: Callable[..., AdoptableCluster]
) -> None:
    cluster = start()
    assert shardlift("cluster", "adopt", "prod", cluster.url)[0] == 0
    cluster.requested_paths.clear()
    cluster.members.pop()
    nodes = shardlift("cluster", "show", "prod", "--json")[1]["nodes"]
    # One request for the cluster status, and one for the processes of all three nodes.
    assert sum(path.startswith("/_cluster/state/master_node,nodes") for path in cluster.requested_paths) == 2
    assert [(node["answers"], node["pid"]) for node in nodes] == [(True, 0), (False, 0), (True, 0)]


def test_cluster_show_fails_if_no_node_responds(shardlift: Command, start: Callable[..., AdoptableCluster]) -> None:
    """Scripts rely on exit code 1 to detect an unreachable cluster."""
    cluster = start()
    assert shardlift("cluster", "adopt", "prod", cluster.url)[0] == 0
    for server in cluster.servers.values():
        server.shutdown()
        server.server_close()
    assert shardlift("cluster", "show", "prod")[0] == 1


def test_adopt_registers_cluster_and_forget_removes_it(
    shardlift: Command, start: Callable[..., AdoptableCluster], monkeypatch: pytest.MonkeyPatch, fast_home: Path
) -> None:
    monkeypatch.setenv("SHARDLIFT_CLUSTER_PASSWORD", "hidden-horse")
    cluster = start()
    copied = f" {cluster.url.upper()}/_cluster/health?pretty"
    code, output, err = shardlift("cluster", "adopt", "prod", copied, "--user", "lift", "--json")
    assert (code, output["silent"]) == (0, []), err
    assert output["places"]["data 1"] == {
        "installed_as": "deb",
        "folders": {"home": "/usr/share/elasticsearch", "data": "/data/1,/data/2"},
    }
    _, existing, _ = shardlift("cluster", "show", "prod", "--json")
    assert [(node["name"], node["url"], node["zone"], node["version"]) for node in existing["nodes"]] == [
        (name, f"http://{cluster.addresses[name]}", "zone-a", "8.19.0") for name in sorted(NAMES)
    ]
    assert cluster.auth_headers == {"Basic bGlmdDpoaWRkZW4taG9yc2U="}
    stored = b"".join(file.read_bytes() for file in fast_home.glob("shardlift.db*"))
    assert b"bGlmdDpoaWRkZW4taG9yc2U" not in stored
    assert shardlift("masterkey", "rotate")[0] == 0
    assert shardlift("cluster", "show", "prod", "--json")[1]["nodes"][0]["version"] == "8.19.0"
    code, _, err = shardlift("cluster", "forget", "prod")
    assert code == 0, err
    assert shardlift("cluster", "show", "prod")[0] == 4


def test_adopting_again_refreshes_nodes(shardlift: Command, start: Callable[..., AdoptableCluster], wording) -> None:
    first, second = start(), start(unreachable=frozenset(NAMES[1:]))
    _, before, _ = shardlift("cluster", "adopt", "prod", first.url, "--json")
    code, _, err = shardlift("cluster", "adopt", "prod", second.url)
    assert (code, err) == (0, wording)
    _, after, _ = shardlift("cluster", "show", "prod", "--json")
    assert after["cluster_id"] == before["cluster"]["cluster_id"]
    assert {node["url"] for node in after["nodes"]} == {f"http://{address}" for address in second.addresses.values()}


def test_adopting_different_cluster_under_existing_name_is_rejected(
    shardlift: Command, start: Callable[..., AdoptableCluster], wording
) -> None:
    """The two clusters must be told apart even though their nodes have the same names."""
    test, prod = start(), start(uuid="another")
    existing = shardlift("cluster", "adopt", "search", test.url, "--json")[1]["cluster"]["cluster_id"]
    assert shardlift("cluster", "adopt", "search-2", start(uuid="a-third").url)[0] == 0
    code, _, err = shardlift("cluster", "adopt", "search", prod.url)
    assert (code, "search-3" in err) == (2, True), err
    assert err == wording
    assert test.url in {node["url"] for node in shardlift("cluster", "show", "search", "--json")[1]["nodes"]}
    assert (
        shardlift("cluster", "adopt", "search", test.url, "--replace", "--json")[1]["cluster"]["cluster_id"] == existing
    )
    _, new, _ = shardlift("cluster", "adopt", "search", prod.url, "--replace", "--json")
    assert new["cluster"]["cluster_id"] != existing
    assert prod.url in {node["url"] for node in shardlift("cluster", "show", "search", "--json")[1]["nodes"]}


async def test_replacement_cluster_inherits_no_state(
    start: Callable[..., AdoptableCluster], fast_home: Path, wording
) -> None:
    async with open_home_service(Settings(home=fast_home)) as service:
        project, prod = (await service.create_project("p")).project_id, Access((start(uuid="another").url,))
        old = (await service.adopt(project, "search", Access((start().url,)))).cluster
        await service.spare_hosts.add(old, "h8", "zone-b")
        await service.snapshots.configure(old, SnapshotSettings(enabled=True, automatic=True))
        await service.store.add_task(make_task(old, make_image("9.1.0"), id="t1", status=TaskStatus.FAILED))
        await service.upgrades.enqueue([UpgradeRequest(old.id, "elasticsearch:8.19.21", policy=Policy(by_hand=True))])
        with pytest.raises(BusyError) as raised:
            await service.adopt(project, "search", prod, replaces=True)
        assert raised.value.message == wording
        await control_path(service, Control.ABORT, old)
        new = (await service.adopt(project, "search", prod, replaces=True)).cluster
        assert (new.snapshots, service.spare_hosts.get_host_zones(new)) == (SnapshotSettings(), {})
        assert ((await service.list_tasks(new.id)).total, await service.upgrade_paths.list_for_cluster(new)) == (0, ())
        with pytest.raises(NotFoundError):
            await service.retry("t1")


def test_adopt_replace_is_refused_for_unreverted_settings_until_remedy_is_applied(
    shardlift: Command, start: Callable[..., AdoptableCluster], fast_home: Path
) -> None:
    async def add_unreverted_setting() -> None:
        async with open_home_service(Settings(home=fast_home)) as service:
            old = await service.load_cluster("search")
            await service.store.add_task(make_task(old, make_image("9.1.0"), id="t1", status=TaskStatus.FAILED))
            journal = Journal(service.store.database, await service.leases.claim(old.id))
            await journal.add_change("t1", "value", layer="persistent", key=REBALANCE, before=None, ours="none")
            await service.leases.release(journal.lease)

    shardlift("cluster", "adopt", "search", start().url)
    asyncio.run(add_unreverted_setting())
    adopt = ("cluster", "adopt", "search", start(uuid="another").url, "--replace")
    code, _, err = shardlift(*adopt)
    assert (code != 0, REBALANCE in err) == (True, True), err
    assert shardlift(*extract_shell_commands(" ".join(err.split()))[0].split()[1:])[0] == 0
    assert shardlift(*adopt)[0] == 0


async def test_cluster_without_stored_uuid_is_identified_by_its_nodes(
    start: Callable[..., AdoptableCluster], fast_home: Path, wording
) -> None:
    """Early releases did not store the cluster UUID."""
    async with open_home_service(Settings(home=fast_home)) as service:
        project, access = (await service.create_project("p")).project_id, Access((start().url,))
        existing = (await service.adopt(project, "search", access)).cluster
        keys = Encryption(service.settings.master_key_path)
        early = replace(decrypt_connection_settings(keys, existing), cluster_uuid=None)
        await service.store.replace_cluster(
            replace(existing, access=encrypt_connection_settings(keys, existing, early))
        )
        with pytest.raises(UsageError) as raised:
            await service.adopt(project, "search", Access((start(uuid="another").url,)))
        assert raised.value.message == wording
        assert (await service.adopt(project, "search", access)).cluster.id == existing.id


def test_multiple_reachable_urls_suppress_single_address_warning(
    shardlift: Command, start: Callable[..., AdoptableCluster], wording
) -> None:
    """Nodes in containers publish addresses that are unreachable from outside."""
    cluster = start()
    given = [f"http://{address}" for address in cluster.addresses.values()]
    cluster.addresses = dict.fromkeys(NAMES, asyncio.run(find_unused_url()).removeprefix("http://"))
    for urls, warned in (
        (given, False),
        (given[:1], True),
        ([given[0], f"http://{cluster.addresses[NAMES[0]]}"], True),
    ):
        code, _, err = shardlift("cluster", "adopt", "prod", ",".join(urls))
        assert (code, bool(err)) == (0, warned), err
        assert err == wording


def test_zone_is_read_from_allocation_awareness_attribute(
    shardlift: Command, start: Callable[..., AdoptableCluster]
) -> None:
    _, output, _ = shardlift("cluster", "adopt", "search.prod", start(rack="rack_id").url, "--json")
    assert [node["zone"] for node in output["cluster"]["nodes"]] == ["zone-a"] * 3


def test_unsupported_operations_on_adopted_cluster_are_rejected(
    shardlift: Command, start: Callable[..., AdoptableCluster]
) -> None:
    shardlift("cluster", "adopt", "prod", start().url)
    for args, message in (
        (("cluster", "delete", "prod", "--yes"), "cluster forget prod"),
        (("restart", "prod"), "add --by-hand"),
        (("migrate", "prod", "--from", "a", "--to", "b", "--by-hand"), "no node is in zone a"),
        (("replace", "prod", "data-3", "--with", "spare"), "add --by-hand"),
        (("upgrade", "prod", "--to", "elasticsearch:8.19.21"), "add --by-hand"),
        (("upgrade", "prod", "--to", "elasticsearch:8.19.21", "--by-hand", "--strategy", "surge"), "cannot add nodes"),
        (("cluster", "adopt", "1p", start().url), "is not a valid cluster name"),
        (("check", "node-1:9200", "--to", "elasticsearch:8.19.21"), "write it as https://node-1:9200"),
        (("check", "https://node", "--fingerprint", "ab", "--to", "elasticsearch:8.19.21"), "is not a SHA-256"),
    ):
        code, _, err = shardlift(*args)
        assert (code, message in err) == (2, True), err


async def test_node_left_down_by_failed_upgrade_stays_registered(
    start: Callable[..., AdoptableCluster], fast_home: Path
) -> None:
    """Adopting the cluster again must keep the stopped node, because a retry of the task needs it."""
    async with open_home_service(Settings(home=fast_home)) as service:
        project_id = (await service.create_project("p")).project_id
        existing = (await service.adopt(project_id, "prod", Access((start().url,)))).cluster
        failed = make_task(existing, make_image("9.1.0"), id="t1", status=TaskStatus.FAILED)
        await service.store.add_task(failed)
        some = start(down=frozenset(NAMES[1:2]))
        readopted = (await service.adopt(project_id, "prod", Access((some.url,)))).cluster
        assert {node.name: node.id for node in readopted.nodes} == {node.name: node.id for node in existing.nodes}
        await service.abort(failed.id)
        later = (await service.adopt(project_id, "prod", Access((some.url,)))).cluster
        assert {node.name for node in later.nodes} == set(NAMES) - set(NAMES[1:2])


async def test_multi_hop_upgrade_requires_host_access(
    start: Callable[..., AdoptableCluster], fast_home: Path, wording
) -> None:
    async with open_home_service(Settings(home=fast_home)) as service:
        project_id = (await service.create_project("p")).project_id
        existing = (await service.adopt(project_id, "prod", Access((start().url,)))).cluster
        with pytest.raises(UsageError) as raised:
            await service.upgrades.start(UpgradeRequest(existing.id, "elasticsearch:9.2.4"), kind=UpgradeKind.PATH)
        assert raised.value.message == wording


async def test_adopted_cluster_nodes_can_move_to_spare_hosts(
    start: Callable[..., AdoptableCluster], fast_home: Path, wording
) -> None:
    async with open_home_service(Settings(home=fast_home)) as service:
        project = (await service.create_project("p")).project_id
        access = Access((start().url,))
        cluster = (await service.adopt(project, "prod", access)).cluster
        node = cluster.nodes[0]
        await service.spare_hosts.add(cluster, "h8", "zone-b")
        assert await service.spare_hosts.add(cluster, "h9", "zone-c") == {"h8": "zone-b", "h9": "zone-c"}
        request = MigrateRequest(cluster.id, "zone-a", "zone-b", policy=Policy(by_hand=True))
        with pytest.raises(UsageError) as too_few:
            await service.check_move(request)
        assert too_few.value.message == wording
        with pytest.raises(UsageError, match=f"h8 .*zone-b.*{node.name}.*zone-a"):
            await service.check_move(ReplaceRequest(cluster.id, node.name, host="h8", policy=request.policy))
        cluster = (await service.adopt(project, "prod", access)).cluster  # adopting again keeps the spare hosts
        assert await service.spare_hosts.remove(cluster, "h8") == {"h9": "zone-c"}
        with pytest.raises(NotFoundError, match="h8"):
            await service.spare_hosts.remove(cluster, "h8")
        with pytest.raises(UsageError, match=node.name) as raised:
            await service.spare_hosts.add(cluster, node.address, "zone-b")
        assert (raised.value.field, raised.value.value) == ("host", node.address)
        existing = await service.load_cluster(cluster.id)
        keys = Encryption(service.settings.master_key_path)
        by_name = replace(
            decrypt_connection_settings(keys, existing),
            urls=(node.url, "https://old.example:9200/search", "https://other"),
        )
        existing = replace(existing, access=encrypt_connection_settings(keys, existing, by_name))
        host = NewHost("h9", node.address, "10.9.9.9", names=(("old.example", "new.example"),))
        moved = service.backend.replace_node_address(existing, node.name, host.address, host)
        assert decrypt_connection_settings(keys, moved).urls[1:] == ("https://new.example:9200/search", "https://other")
        assert (
            decrypt_connection_settings(
                keys, service.backend.replace_node_address(moved, node.name, host.source, host)
            ).urls
            == by_name.urls
        )
        assert moved.get_node(node.name).url == f"http://10.9.9.9:{node.http_port}"
        assert not service.spare_hosts.get_host_zones(moved), "h9 has a node now"


def test_node_without_http_address_is_reported(shardlift: Command, wording) -> None:
    with serve_cluster(RestCluster((RestNode("data-0"),))) as url:
        code, _, err = shardlift("cluster", "adopt", "prod", url)
    assert (code, "data-0" in err) == (2, True), err
    assert err == wording


def test_loopback_address_behind_a_proxy_is_named_as_the_cause(
    shardlift: Command, start: Callable[..., AdoptableCluster], monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    config = tmp_path / "ssh_config"
    config.write_text(f"Port {asyncio.run(find_unused_url()).rpartition(':')[2]}\n")
    monkeypatch.setenv("SHARDLIFT_SSH_CONFIG", str(config))
    code, _, error = shardlift("cluster", "adopt", "prod", start(unreachable=frozenset(NAMES)).url, "--ssh", "ops@")
    assert code == 2
    assert "publishes the loopback address 127.0.0.1" in " ".join(error.split())
