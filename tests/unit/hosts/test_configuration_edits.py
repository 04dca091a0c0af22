"""Tests that the check lists each configuration edit once, from the hosts' files to the stored finding."""

from collections.abc import Mapping
from dataclasses import replace
from pathlib import Path

import pytest

from shardlift.admission.checks.configuration_edits import add_configuration_edits
from shardlift.admission.checks.path_check import check_hops
from shardlift.admission.checks.reports import CheckReport
from shardlift.errors import DriverError
from shardlift.hosts.configuration.edit_forecast import add_predicted_edits
from shardlift.model import EngineKind, Finding, HostReport, Image, InstalledPackage, Severity, Version
from shardlift.model.configuration_edits import list_configuration_edits
from shardlift.model.host_jvms import HostJvm, HostJvms
from shardlift.planning.reindex.forecast import RebuildInput
from shardlift.planning.rules.registry import check_plan
from shardlift.releases.engine_release import EngineRelease
from tests.support.clusters.observations import CLUSTER, HOST, NAMES, NEW, make_observation, make_rule_input
from tests.support.fake_hosts.fake_agent import make_remote_hosts

NODE = replace(CLUSTER.nodes[0], image_id="opensearch:2.19.4")
PATH = tuple(
    EngineRelease(EngineKind.ELASTICSEARCH, Version.parse(version), secured=False).image
    for version in ("7.17.29", "8.19.21", "9.5.3")
)
OLD_HOST = replace(
    HOST,
    installed=InstalledPackage("deb", "elasticsearch", "7.10.2", "installed"),
    config="/etc/elasticsearch",
    edited=("/etc/elasticsearch/jvm.options", "/etc/elasticsearch/log4j2.properties"),
    jvms=HostJvms(engine_variable=HostJvm("/usr/lib/jvm/java-11/bin/java", "11.0.24")),
    config_files={
        "elasticsearch.yml": b"node.master: true\nnode.data: false\ngateway.expected_nodes: 3\n"
        b"gateway.recover_after_nodes: 2\ndiscovery.zen.ping.unicast.hosts: [h1]\n",
        "jvm.options": b"-Xmx4g\n-XX:+UseConcMarkSweepGC\n",
    },
)


def list_stored_edits(hosts: Mapping[str, HostReport], image: Image = NEW) -> tuple[str, ...]:
    findings = check_plan(make_rule_input(hosts=hosts, image=image))
    return list_configuration_edits(Finding.from_dict(finding.as_dict()) for finding in findings)


async def preview_edits(
    directory: Path, files: Mapping[str, bytes], defaults: Mapping[str, bytes], **more: object
) -> tuple[str, ...]:
    """Return the edits for a host with these files. `defaults` has the staged jvm.options of each version."""
    _, hosts = make_remote_hosts(
        directory,
        inspect_host=[replace(HOST, config="/etc/opensearch", **more)],
        read_config_file=[lambda _unit, name: files.get(name)],
        read_default_config=[lambda _unit, _package, version, _name: defaults.get(version)],
    )
    return (await hosts.preview_upgrade([NODE], NEW))[NODE.name].config_edits[NEW.version]


async def test_first_check_lists_the_edits_of_each_hop_once(wording) -> None:
    cluster = replace(CLUSTER, engine=EngineKind.ELASTICSEARCH, version=Version(7, 10, 2))
    first = make_rule_input(cluster=cluster, hosts=dict.fromkeys(NAMES, OLD_HOST))
    hosts = (await add_configuration_edits(first, PATH)).hosts
    edits = [f"{image.version} {edit}" for image in PATH for edit in list_stored_edits(hosts, image)]
    assert "\n".join(edits) == wording


def test_edit_names_its_nodes_only_if_others_lack_it() -> None:
    hosts = dict.fromkeys(NAMES, replace(HOST, config_edits={NEW.version: ("a.yml: remove x",)}))
    hosts[NAMES[1]] = replace(HOST, config_edits={NEW.version: ("a.yml: remove x", "a.yml: remove y")})
    assert list_stored_edits(hosts) == ("a.yml: remove x", f"a.yml: remove y (only on {NAMES[1]})")


def test_finding_asks_for_the_same_edits_in_configuration_management() -> None:
    hosts = dict.fromkeys(NAMES, replace(HOST, config_edits={NEW.version: ("a.yml: remove x",)}))
    (finding,) = check_plan(make_rule_input(hosts=hosts))
    assert "configuration management" in finding.remedy


@pytest.mark.parametrize(
    ("setting", "successor"),
    [("expected_nodes", "expected_data_nodes"), ("recover_after_master_nodes", "recover_after_data_nodes")],
)
async def test_check_without_rehearsal_names_the_successor(tmp_path: Path, setting: str, successor: str) -> None:
    (edit,) = await preview_edits(tmp_path, {"opensearch.yml": f"gateway.{setting}: 3\n".encode()}, {})
    assert f"gateway.{successor}" in edit


@pytest.mark.parametrize(("new_defaults", "count"), [(b"-Xmx1g\n-Dnew=1\n", 1), (b"-Xmx1g\n", 0)])
async def test_staged_defaults_decide_whether_a_merge_is_listed(
    tmp_path: Path, new_defaults: bytes, count: int
) -> None:
    defaults = {"2.19.4": b"-Xmx1g\n", str(NEW.version): new_defaults}
    edited = ("/etc/opensearch/jvm.options",)
    assert len(await preview_edits(tmp_path, {"jvm.options": b"-Xmx4g\n"}, defaults, edited=edited)) == count


async def test_replaced_symbolic_link_is_listed(tmp_path: Path) -> None:
    files = {"opensearch.yml": b"gateway.expected_nodes: 3\n"}
    edits = await preview_edits(tmp_path, files, {}, symlinked_files=("opensearch.yml", "jvm.options"))
    assert [edit.partition(":")[0] for edit in edits if "symbolic link" in edit] == ["opensearch.yml"]


async def test_invalid_settings_file_has_no_edits(tmp_path: Path) -> None:
    assert await preview_edits(tmp_path, {"opensearch.yml": b"a: [\n"}, {}) == ()


async def test_unreadable_settings_file_does_not_fail_the_inspection(tmp_path: Path) -> None:
    report = replace(HOST, certificates=())
    _, hosts = make_remote_hosts(tmp_path, inspect_host=[report], read_config_file=[DriverError("permission denied")])
    assert (await hosts.preview_upgrade([NODE], NEW))[NODE.name].config_edits == {NEW.version: ()}


async def test_path_check_reports_the_edits_with_the_hop_that_makes_them() -> None:
    engine, version = EngineKind.ELASTICSEARCH, Version(7, 10, 2)
    nodes = tuple(replace(node, engine=engine, version=version) for node in make_observation().nodes)
    cluster = replace(CLUSTER, engine=engine, version=version)
    first = make_rule_input(
        cluster=cluster, nodes=nodes, indices=(), shards=(), image=PATH[0], hosts=dict.fromkeys(NAMES, OLD_HOST)
    )
    hops = await check_hops(CheckReport.from_findings(first, (), None, None), first, PATH, None, RebuildInput())
    assert [len(list_configuration_edits(hop.check.findings)) for hop in hops] == [0, 7, 2]


def test_variable_in_place_of_a_role_blocks_without_a_rehearsal() -> None:
    host = replace(OLD_HOST, config_files={"elasticsearch.yml": b"node.master: ${IS_MASTER}\n"})
    host = add_predicted_edits(host, EngineRelease(EngineKind.ELASTICSEARCH, PATH[0].version), PATH[1:2])
    findings = check_plan(make_rule_input(hosts={NAMES[0]: host}, image=PATH[1]))
    (finding,) = (
        finding for finding in findings if finding.rule == "target_starts" and finding.severity is Severity.BLOCK
    )
    assert "node.master" in finding.evidence
