"""Tests that a real node starts with a translated configuration that originally had obsolete settings."""

import json
from collections.abc import Awaitable, Callable, Mapping

import httpx
import pytest

from shardlift.hosts.configuration.translation import translate_settings
from shardlift.hosts.configuration.yaml_settings import SettingsFile
from shardlift.images.catalog import ImageCatalog
from shardlift.releases.engine_release import EngineRelease
from shardlift.releases.removed_settings import find_removed_setting
from tests.support.engine.cluster import LocalEngineCluster, get_shared_images_dir, run_real_cluster

# Old name, value, new name.
Renames = tuple[tuple[str, str, str], ...]
_BLOCK: Renames = (("discovery.zen.no_master_block", "all", "cluster.no_master_block"),)
_HOPS: dict[tuple[str, str], Renames] = {
    ("elasticsearch:7.17.29", "elasticsearch:8.19.21"): (
        *_BLOCK,
        ("discovery.zen.ping.unicast.hosts.resolve_timeout", "7s", "discovery.seed_resolver.timeout"),
        ("discovery.zen.ping.unicast.concurrent_connects", "3", "discovery.seed_resolver.max_concurrent_resolvers"),
        ("transport.profiles.default.tcp_no_delay", "true", "transport.profiles.default.tcp.no_delay"),
    ),
    ("opensearch:1.3.20", "opensearch:2.19.4"): _BLOCK,
}
_SECURITY = "xpack.security.enabled"


def make_boot_function(settings: Mapping[str, str]) -> Callable[[LocalEngineCluster], Awaitable[None]]:
    async def boot(real: LocalEngineCluster) -> None:
        await real.create_nodes()
        file = real.get_config_path(real.nodes[0])
        existing = SettingsFile(file.read_bytes(), "own").settings
        file.write_text(
            file.read_text() + format_settings({key: value for key, value in settings.items() if key not in existing})
        )
        await real.bootstrap_nodes(*real.nodes)

    return boot


def format_settings(settings: Mapping[str, str]) -> str:
    return "".join(f"{key}: {json.dumps(value)}\n" for key, value in settings.items())


async def fetch_json(real: LocalEngineCluster, path: str) -> dict:
    async with httpx.AsyncClient(base_url=real.nodes[0].url, timeout=60, trust_env=False) as node:
        return (await node.get(path)).raise_for_status().json()


@pytest.mark.parametrize(("old", "new"), _HOPS)
async def test_new_version_starts_with_renamed_settings(old: str, new: str) -> None:
    source, target = (
        EngineRelease(image.engine, image.version)
        for image in map(ImageCatalog(get_shared_images_dir()).find, (old, new))
    )
    written = {name: value for name, value, _ in _HOPS[old, new]}
    if not source.is_opensearch:
        written |= {"xpack.monitoring.enabled": "true", _SECURITY: "false"}
    async with run_real_cluster(old, count=1, boot=make_boot_function(written)) as real:
        defaults = (await fetch_json(real, "/_cluster/settings?include_defaults=true&flat_settings=true"))["defaults"]
    gone = {
        name: value
        for name, value in defaults.items()
        if (removed := find_removed_setting(name, target.engine, target.version)) and removed.new is None and value
    }
    assert len(gone) > 20, gone
    change = translate_settings(format_settings(gone | written).encode(), source, target)
    translated = {
        name: ",".join(setting.scalars) for name, setting in SettingsFile(change.content, "new").settings.items()
    }
    async with run_real_cluster(new, count=1, boot=make_boot_function(translated)) as real:
        (node,) = (await fetch_json(real, "/_nodes/settings?flat_settings=true"))["nodes"].values()
    assert {name: node["settings"].get(name) for _, _, name in _HOPS[old, new]} == {
        name: value for _, value, name in _HOPS[old, new]
    }
    assert all(any(name in note for note in change.notes) for name in (gone | written).keys() - {_SECURITY})
