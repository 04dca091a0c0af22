"""Tests for the commands of a way back. `real/test_pasted_way_back.py` runs them."""

import json
import re
import shlex
import subprocess
from dataclasses import replace

import pytest

from shardlift.model import Cluster
from shardlift.model.cluster_origin import ClusterOrigin, RepositoryDefinition, SecurityKind
from shardlift.planning.advice.way_back import Instruction, RestoreSource, list_way_back_steps
from shardlift.service.clusters.names import validate_adopted_cluster_name
from tests.support.clusters.summaries import make_cluster_state
from tests.support.manual_samples import DOCS

SHARED = RepositoryDefinition({"type": "fs", "settings": {"location": "/srv/backups"}})


def make_cluster(scheme: str = "https", name: str = "books") -> Cluster:
    cluster = make_cluster_state(0).cluster
    nodes = tuple(replace(node, rest_url=f"{scheme}://old:9200") for node in cluster.nodes)
    return replace(cluster, id="books", name=name, nodes=nodes)


def list_steps(origin: ClusterOrigin, cluster: Cluster | None = None) -> list[Instruction]:
    source = RestoreSource("nightly", next(iter(origin.repositories)), origin, is_own=True)
    return list_way_back_steps(cluster or make_cluster(), "elasticsearch:8.18.0", source)


def list_commands(origin: ClusterOrigin, cluster: Cluster | None = None) -> list[str]:
    return [step.command for step in list_steps(origin, cluster) if step.command]


def test_guide_has_the_printed_commands() -> None:
    section = (DOCS / "snapshots.md").read_text().partition("### Rebuild a cluster")[2]
    block = section.partition("```sh\n")[2].partition("```")[0]
    guide = re.sub(r"\\\n +", "", block).splitlines()
    printed = list_commands(ClusterOrigin({"shardlift": SHARED}, security=SecurityKind.ELASTIC))
    assert guide == [re.sub(r"(?<=-restored)-\w{4}", "", line) for line in printed]


@pytest.mark.parametrize("security", SecurityKind)
def test_steps_for_each_kind_of_security(security: SecurityKind, wording) -> None:
    cluster = make_cluster("http" if security is SecurityKind.NONE else "https")
    steps = list_steps(ClusterOrigin({"shardlift": SHARED}, ("analysis-icu",), security), cluster)
    assert "\n".join(filter(None, (part for s in steps for part in (s.title, s.text, s.command)))) == wording


def test_object_store_names_its_keystore_entries_and_omitted_secrets() -> None:
    body = {"type": "s3", "settings": {"bucket": "b", "client": "eu", "session_token": "hunter2"}}
    start, register, *_ = steps = list_steps(ClusterOrigin({"s3": RepositoryDefinition.without_secrets(body)}))
    assert "s3.client.eu.secret_key" in start.text
    assert "session_token" in register.text
    assert "hunter2" not in str(steps)


def test_relative_location_names_its_root() -> None:
    relative = RepositoryDefinition({"type": "fs", "settings": {"location": "books"}})
    assert "/mnt/nfs" in list_steps(ClusterOrigin({"r": relative}, repository_root="/mnt/nfs"))[0].text


def test_only_the_repositories_of_the_snapshot_and_of_mounted_indices_are_registered() -> None:
    origin = ClusterOrigin(dict.fromkeys(("own", "frozen", "unused"), SHARED), mount_sources=("frozen", "own"))
    assert [line.rpartition("/")[2] for line in list_commands(origin) if line.startswith("curl")] == ["own", "frozen"]


def test_names_and_settings_stay_text_in_a_shell() -> None:
    text = "a'$(echo x)`echo y`\"\n{}!"
    line = list_commands(ClusterOrigin({text: RepositoryDefinition({"type": "fs", "settings": {"location": text}})}))[0]
    script = f"curl() {{ printf '%s\\0' \"$@\"; }}; {line}"
    environment = {"NEW_URL": "https://new", "NEW_CA": "ca.pem"}
    words = subprocess.check_output(["/bin/bash", "-c", script], env=environment, text=True, timeout=30).split("\0")
    assert json.loads(words[words.index("-d") + 1])["settings"] == {"location": text, "readonly": True}
    assert re.fullmatch(r"https://new/_snapshot/[\w%]+", words[-2])


def test_new_name_is_valid_for_the_longest_name() -> None:
    adopt = list_commands(ClusterOrigin({"r": SHARED}), make_cluster(name="a" * 32))[1]
    validate_adopted_cluster_name(name := shlex.split(adopt)[3])
    assert name != "a" * 32


def test_each_way_back_has_its_own_name() -> None:
    first, second = (replace(make_cluster(name=f"{'a' * 30}-{end}"), id=end) for end in "12")
    ways = (first, "hop-1"), (first, "hop-2"), (second, "hop-1")
    steps = (list_way_back_steps(cluster, "opensearch:2.19.4", RestoreSource(name))[-1] for cluster, name in ways)
    assert len({step.command.split()[3] for step in steps}) == 3


def test_without_a_definition_only_the_restore_has_a_command() -> None:
    steps = list_way_back_steps(make_cluster(), "opensearch:2.19.4", RestoreSource("nightly", others=["weekly"]))
    assert [step.command.split()[:3] for step in steps] == [[], ["shardlift", "snapshot", "restore"]]
    assert "weekly" in steps[-1].text
