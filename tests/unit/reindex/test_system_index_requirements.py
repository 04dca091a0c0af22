"""Tests for the requirements of a system index rebuild, including the settings that the REST API hides."""

from dataclasses import replace

import pytest

from shardlift.hosts.configuration.startup_settings import parse_engine_options, parse_file_settings
from shardlift.model import Health, IndexBody, ObservedPlugin
from shardlift.model.system_indices import DEFAULT_INIT, StartupSettings
from shardlift.planning.advice.system_indices import is_plugin_index_name
from shardlift.reindex.system_indices.requirements import (
    SIZE_MAX_BYTES,
    RebuildFacts,
    Requirement,
    find_unmet_requirements,
)
from shardlift.reindex.system_indices.security_settings import find_security_auto_init_evidence, is_protected_index
from tests.support.clusters.worlds import SimulationLab

VIRTUAL_TIME = True

KEY = "allow_default_init_securityindex"
ENVIRONMENT = {"ON": "true", "OFF": "false"}


def parse_settings(text: str, *arguments: str) -> StartupSettings:
    engine = "\0".join(("java", "-Da=b", "org.opensearch.bootstrap.OpenSearch", *arguments))
    options = parse_engine_options(f"sh\0-E{DEFAULT_INIT}=false\0\n{engine}\0\n".encode(), ENVIRONMENT)
    return StartupSettings(options, {"opensearch.yml": parse_file_settings(text.encode(), ENVIRONMENT)})


@pytest.mark.parametrize(
    "source",
    [
        (f"{DEFAULT_INIT}: true",),
        (f"opendistro_security.{KEY}: 'true'",),
        (f"plugins:\n  security:\n    {KEY}: true",),
        (f"plugins: {{security.{KEY}: yes}}",),
        (f"{DEFAULT_INIT}: ${{ON}}",),
        (f"{DEFAULT_INIT}: ${{UNKNOWN:false}}",),
        (f"{DEFAULT_INIT}: false", f"-E{DEFAULT_INIT}=true"),
        ("", "-E", f"{DEFAULT_INIT}=true"),
        ("", f"-E=opendistro_security.{KEY}=true"),
    ],
)
def test_allow_default_init_securityindex_is_detected_in_config_and_arguments(source: tuple[str, ...]) -> None:
    assert find_security_auto_init_evidence(parse_settings(*source)) is not None


@pytest.mark.parametrize(
    "source",
    [
        (f"# {DEFAULT_INIT}: true",),
        (f'{DEFAULT_INIT}: "false"',),
        (f"{DEFAULT_INIT}: ${{OFF}}",),
        (f"{DEFAULT_INIT}: true", f"-E{DEFAULT_INIT}=false"),
    ],
)
def test_security_index_auto_init_is_ruled_out_only_if_settings_are_fully_known(source: tuple[str, ...]) -> None:
    settings = parse_settings(*source)
    assert find_security_auto_init_evidence(settings) is None
    assert find_security_auto_init_evidence(replace(settings, unknown_reason="cause")) == "cause"
    assert find_security_auto_init_evidence(replace(settings, edit_warning="cause")) == (
        None if settings.options else "cause"
    )


def test_command_line_options_are_unknown_if_engine_process_is_not_found() -> None:
    assert parse_engine_options(b"sh\0start.sh\0\n\n", {}) is None


def test_protected_index_is_detected_without_leading_dot() -> None:
    node = parse_settings("plugins.security.system_indices.indices: [keys, vault-*]")
    assert [is_protected_index(name, [node]) for name in ("keys", "vault-1", "books")] == [True, True, False]


async def test_each_requirement_is_checked_for_renamed_security_index(lab: SimulationLab) -> None:
    index = IndexBody("index-0", mappings={"properties": {"config": {}, "internalusers": {}, "rolesmapping": {}}})
    observation = await lab.service.backend.open_engine(lab.cluster).observe()
    nodes = tuple(
        replace(node, plugins=(ObservedPlugin("opensearch-security", "2.19.4.0"),)) for node in observation.nodes
    )
    observation = replace(observation, nodes=nodes, snapshotted_indices=frozenset({index.name}))
    settings = {node.name: StartupSettings() for node in nodes}
    facts = RebuildFacts(lab.cluster, observation, has_unrestricted_access=True, settings=settings)
    large = tuple(replace(copy, size_bytes=SIZE_MAX_BYTES + 1) for copy in observation.shards)
    without_access = await lab.service.backend.get_cluster_driver(lab.cluster).read_startup_settings(
        lab.cluster.nodes[0]
    )

    assert find_unmet_requirements(facts, index) == {}
    for requirement, change in (
        (Requirement.ADMIN_CERTIFICATE, {"has_unrestricted_access": False}),
        (Requirement.ALL_NODES, {"observation": replace(observation, nodes=nodes[1:])}),
        (
            Requirement.ALL_PRIMARIES,
            {"observation": replace(observation, health=replace(observation.health, status=Health.RED))},
        ),
        (Requirement.SIZE, {"observation": replace(observation, shards=large)}),
        (Requirement.SNAPSHOT, {"observation": replace(observation, snapshotted_indices=None)}),
        (Requirement.NO_DEFAULT_INIT, {"settings": {nodes[0].name: StartupSettings()}}),
        (Requirement.NO_DEFAULT_INIT, {"settings": settings | {nodes[-1].name: without_access}}),
    ):
        assert list(find_unmet_requirements(replace(facts, **change), index)) == [requirement]


def test_not_every_name_with_a_dot_suggests_a_plugin() -> None:
    names = ("books", ".kibana_1", ".tasks", ".ds-logs-000001", ".rebuilt-2-hidden")
    assert list(filter(is_plugin_index_name, names)) == [".kibana_1"]
