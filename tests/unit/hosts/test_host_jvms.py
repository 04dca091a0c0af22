"""Tests that each engine version is judged with the JVM that its start script chooses."""

from dataclasses import replace
from pathlib import Path

import pytest

from shardlift.hosts.configuration.edit_forecast import predict_java_version
from shardlift.model import EngineKind, Image, Version
from shardlift.model.host_jvms import HostJvm, HostJvms
from shardlift.releases.engine_release import EngineRelease
from tests.support.clusters.observations import CLUSTER, HOST
from tests.support.fake_hosts.fake_agent import make_remote_hosts

_JAVA_11, _JAVA_17 = HostJvm("/opt/11/bin/java", "11.0.24"), HostJvm("/opt/17/bin/java", "17.0.12")
_BUNDLED = HostJvm("/usr/share/elasticsearch/jdk/bin/java", "24")


def _make_image(reference: str) -> Image:
    engine, _, version = reference.partition(":")
    return EngineRelease(EngineKind(engine), Version.parse(version), secured=False).image


@pytest.mark.parametrize(
    ("reference", "jvms", "java"),
    [
        ("elasticsearch:7.10.2", HostJvms(_JAVA_17, _JAVA_11), 11),
        ("elasticsearch:7.17.29", HostJvms(_JAVA_17, _JAVA_11), 17),
        ("elasticsearch:7.17.29", HostJvms(java_home=_JAVA_11), 11),
        ("elasticsearch:8.19.0", HostJvms(_JAVA_17, _JAVA_11), 17),
        ("elasticsearch:8.19.0", HostJvms(java_home=_JAVA_17), 21),
        ("opensearch:1.2.4", HostJvms(_JAVA_17, _JAVA_11), 11),
        ("opensearch:2.19.4", HostJvms(java_home=_JAVA_11), 11),
    ],
)
def test_target_is_judged_with_the_variable_that_it_reads(reference: str, jvms: HostJvms, java: int) -> None:
    assert predict_java_version(replace(HOST, jvms=jvms), _make_image(reference)) == java


async def test_inspection_shows_the_bundled_jvm_if_the_running_version_ignores_java_home(tmp_path: Path) -> None:
    jvms = HostJvms(java_home=_JAVA_11, bundled=_BUNDLED)
    _, hosts = make_remote_hosts(tmp_path, inspect_host=[replace(HOST, java=_JAVA_11.path, jvms=jvms)])
    node = replace(CLUSTER.nodes[0], image_id="elasticsearch:8.19.0")
    assert (await hosts.inspect_hosts([node]))[node.name].java == _BUNDLED.path
