"""Tests for nodes in containers and on the local machine. No Docker engine is required."""

from collections.abc import Callable
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from shardlift.backends.composite import open_home_service
from shardlift.config.settings import Settings
from shardlift.engine.readiness import is_legacy_security_format
from shardlift.errors import DriverError
from shardlift.model import Access, HostReport, ObservedHost, Readiness, Severity, SshAccess, TaskKind
from shardlift.model.cluster import COMPOSE, HERE
from shardlift.model.readiness import DataMount
from shardlift.planning.rules.readiness import clients_supported
from shardlift.planning.rules.registry import check_plan
from shardlift.store.encryption import Encryption
from shardlift.store.hooks import encrypt_connection_settings
from tests.support.clusters.adopted_nodes import NAMES as ADOPTED_NAMES
from tests.support.clusters.adopted_nodes import AdoptableCluster, start
from tests.support.clusters.observations import NAMES, make_observed_node, make_rule_input
from tests.support.planning.default_settings import keep_old_defaults

Command = Callable[..., tuple[int, Any, str]]

__all__ = ["start"]

DATA = "/usr/share/opensearch/data"
ON_ROOT, ON_VOLUME = DataMount(DATA, "/", "overlay"), DataMount(DATA, DATA, "ext4")


@pytest.mark.parametrize(
    ("mount", "installed_as", "kind", "severity"),
    [
        (ON_ROOT, "tar", TaskKind.UPGRADING, Severity.BLOCK),
        (ON_ROOT, "deb", TaskKind.UPGRADING, Severity.WARN),
        (ON_ROOT, "tar", TaskKind.REBOOTING, Severity.WARN),
        (DataMount(DATA, DATA, "tmpfs"), "deb", TaskKind.REBOOTING, Severity.BLOCK),
        (ON_VOLUME, "tar", TaskKind.UPGRADING, None),
    ],
)
def test_data_on_ephemeral_container_storage_is_reported(
    mount: DataMount, installed_as: str, kind: TaskKind, severity: Severity | None
) -> None:
    readiness = Readiness(containers=frozenset(NAMES[:1]), data_mounts=dict.fromkeys(NAMES, (mount,)))
    nodes = tuple(make_observed_node(name, installed_as=installed_as) for name in NAMES)
    findings = check_plan(make_rule_input(has_operator_installation=True, readiness=readiness, nodes=nodes, kind=kind))
    reported = [
        (finding.subject, finding.severity) for finding in findings if finding.rule == "data_outlives_container"
    ]
    assert reported == ([(NAMES[0], severity)] if severity else []), (
        "an overlay root alone does not indicate a container"
    )


def test_java_checks_are_skipped_for_containers() -> None:
    hosts = (ObservedHost(NAMES[0], {}, java=8, has_custom_java=True),)
    on_host = keep_old_defaults(make_rule_input(has_operator_installation=True, readiness=Readiness(hosts=hosts)))
    assert {finding.rule for finding in check_plan(on_host)} == {"jvm_options_fit", "own_java_fits"}
    assert (
        check_plan(
            keep_old_defaults(
                make_rule_input(
                    has_operator_installation=True, readiness=Readiness(hosts=hosts, containers=frozenset(NAMES))
                )
            )
        )
        == ()
    )


def test_node_named_after_container_id_cannot_be_canary() -> None:
    nodes = (make_observed_node(NAMES[0], reported_name="1996b71e410a"), *map(make_observed_node, NAMES[1:]))
    assert [finding.rule for finding in check_plan(make_rule_input(nodes=nodes, canary=True))] == ["canary_name_clear"]
    assert check_plan(make_rule_input(nodes=nodes)) == ()


def test_disabled_security_plugin_is_not_reported_as_outdated() -> None:
    response = {"error": "no handler found for uri [/_plugins/_security/api/validate] and method [GET]"}  # 2.19.1
    assert is_legacy_security_format(response) is False


async def test_renamed_node_is_matched_by_id(start: Callable[..., AdoptableCluster], fast_home: Path) -> None:
    cluster = start()
    async with open_home_service(Settings(home=fast_home)) as service:
        adopted = (
            await service.adopt((await service.create_project("p")).project_id, "prod", Access((cluster.url,)))
        ).cluster
        cluster.rename_node(ADOPTED_NAMES[1], "1996b71e410a")
        async with service.backend.open_engine(adopted) as engine:
            members = {member.name: member.reported_name for member in await engine.fetch_nodes()}
    assert members == dict.fromkeys(ADOPTED_NAMES, "") | {ADOPTED_NAMES[1]: "1996b71e410a"}


async def test_cluster_adopted_on_different_machine_is_not_accessed(
    start: Callable[..., AdoptableCluster], fast_home: Path, wording
) -> None:
    cluster, settings = start(), Settings(home=fast_home)
    async with open_home_service(settings) as service:
        adopted = (
            await service.adopt((await service.create_project("p")).project_id, "prod", Access((cluster.url,)))
        ).cluster
        access = Access((cluster.url,), ssh=SshAccess(machine="another"))
        copied = replace(
            adopted,
            driver=HERE,
            access=encrypt_connection_settings(Encryption(settings.master_key_path), adopted, access),
        )
        for connect in (service.backend.get_cluster_driver, service.backend.open_engine):
            with pytest.raises(DriverError) as raised:
                connect(copied)
            assert raised.value.message == wording


@pytest.mark.parametrize(
    "words",
    [
        pytest.param((), id="no_url"),
        pytest.param(("--here",), id="here_without_url"),
        pytest.param(("http://localhost:9200", "--here", "--ssh", "ops@"), id="here_with_ssh"),
        pytest.param(("--compose", "/srv/shop", "--ssh", "ops@"), id="no_docker_host"),
        pytest.param(("--compose", "/srv/shop", "--ssh", "ops@-oProxyCommand=x"), id="invalid_host"),
        pytest.param(("--compose", "/srv/shop\n"), id="control_character"),
        pytest.param(("--compose", "/srv/shop", "--fingerprint", "0" * 64), id="fingerprint"),
        pytest.param(("http://localhost:9200", "--compose-env", "PATH"), id="env_without_compose"),
        pytest.param(("--compose", "/srv/shop", "--compose-env", "NEVER_EXPORTED"), id="env_unset"),
        pytest.param(("--compose", "/srv/shop", "--compose-env", "KEY=hidden-horse"), id="env_with_value"),
        pytest.param(("--compose", "/srv/shop", "--compose-env", "PATH"), id="env_reserved"),
    ],
)
def test_adopt_rejects_invalid_options(shardlift: Command, words: tuple[str, ...], wording) -> None:
    code, _, printed = shardlift("cluster", "adopt", "shop", *words)
    assert (code, "remedy:" in printed) == (2, True), printed
    assert printed == wording
    assert "hidden-horse" not in printed


def test_remedy_mentions_env_file_that_defines_setting(wording) -> None:
    key = "compatibility.override_main_response_version"
    readiness = Readiness(hosts=(ObservedHost(NAMES[0], {key: "true"}, 21, has_custom_java=False),))
    inputs = make_rule_input(
        readiness=readiness, hosts={NAMES[0]: HostReport(setting_files={key: "/srv/shop/search.env"})}
    )
    (finding,) = clients_supported(replace(inputs, cluster=replace(inputs.cluster, driver=COMPOSE)))
    assert "/srv/shop/search.env" in finding.remedy
    assert finding.remedy == wording
