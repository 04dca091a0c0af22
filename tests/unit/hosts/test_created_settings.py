"""Tests for translating the settings of Shardlift-created nodes to a different release or engine."""

import re
from itertools import pairwise

import pytest

from shardlift.hosts.configuration.translation import translate_local_settings, translate_roles
from shardlift.model import EngineKind, Version
from shardlift.releases.engine_release import EngineRelease
from shardlift.releases.removed_settings import find_removed_setting
from tests.support.removed_settings import IMPLICIT_SETTINGS, get_removed_settings

ES, OS = EngineKind.ELASTICSEARCH, EngineKind.OPENSEARCH


def make_release(engine: EngineKind, version: str, *, secured: bool = False) -> EngineRelease:
    return EngineRelease(engine, Version.parse(version), secured)


def translate_text(
    text: str, target: EngineRelease, source: EngineKind | None = None, **fixed: object
) -> tuple[str, tuple[str, ...]]:
    change = translate_local_settings(text.encode(), source or target.engine, target, fixed, {})
    return change.content.decode(), change.notes


@pytest.mark.parametrize(
    "text",
    [
        '# ours\ncluster.name: "x"  # name\n\nnode.attr.zone: a\npath:\n  data: /d\n',
        "transport.tcp.port: 9300\ndiscovery.zen.ping.unicast.hosts: [a]\n",
        "node.roles: [master, data]\n",
        "node.master: true\nnode.data: false\n",
    ],
)
@pytest.mark.parametrize("version", ["1.3.20", "2.19.4", "3.4.0"])
def test_settings_supported_by_target_are_unchanged(text: str, version: str) -> None:
    assert translate_text(text, make_release(OS, version)) == (text, ())


def test_upgrade_from_6_to_8_changes_only_unsupported_settings() -> None:
    text = (
        "# the ports\ntransport.tcp.port: 9300\n"
        'discovery.zen.ping.unicast.hosts: ["127.0.0.2:9300", "127.0.0.3:9300"]  # all\n'
        "discovery.zen.minimum_master_nodes: 2\nnode.name: n1\nhttp.enabled: true\n"
    )
    seven, notes = translate_text(text, make_release(ES, "7.17.29"))
    assert seven == text.replace("http.enabled: true\n", "")
    assert len(notes) == 1
    eight, notes = translate_text(seven, make_release(ES, "8.19.21"))
    assert eight == (
        "# the ports\ntransport.port: 9300\n"
        'discovery.seed_hosts: ["127.0.0.2:9300", "127.0.0.3:9300"]  # all\nnode.name: n1\n'
    )
    assert len(notes) == 3


def test_initial_masters_are_always_removed() -> None:
    """A node that starts with an empty data directory would otherwise bootstrap a new cluster."""
    text = "cluster.initial_master_nodes: [n1]\ncluster.initial_cluster_manager_nodes:\n  - n1\na.b: 1\n"
    changed, notes = translate_text(text, make_release(OS, "2.19.4"))
    assert changed == "a.b: 1\n"
    assert len(notes) == 2


@pytest.mark.parametrize(
    ("written", "expected"),
    [
        ("[master, data_hot, ml]  # ours\n", ' ["master", "data"]  # ours\n'),
        ("\n  - master\n  - data_content\n  - data_hot\n", ' ["master", "data"]\n'),
        ("master, data_hot\n", ' ["master", "data"]\n'),
        ("[master, data]  # ours\n", " [master, data]  # ours\n"),
    ],
)
def test_node_roles_are_translated_for_opensearch(written: str, expected: str) -> None:
    text, _ = translate_text(f"a: 1\nnode.roles: {written}b: 2\n", make_release(OS, "1.3.20"), ES)
    assert text == f"a: 1\nnode.roles:{expected}b: 2\n"


def test_xpack_is_removed_for_opensearch_and_disabled_if_unset() -> None:
    assert (
        translate_text("xpack.security.enabled: true\nxpack.ml.enabled: false\n", make_release(OS, "1.3.20"), ES)[0]
        == ""
    )
    text, notes = translate_text("a.b: 1", make_release(ES, "8.19.0", secured=True))
    assert text == "a.b: 1\nxpack.security.enabled: false\n"
    assert len(notes) == 1
    kept = "xpack:\n  security:\n    enabled: true\n"
    assert translate_text(kept, make_release(ES, "8.19.0", secured=True)) == (kept, ())


@pytest.mark.parametrize(
    ("before", "after"),
    [
        ('node.attr.zone: "a"\nhttp.port: 9200\n', 'node.attr.zone: "c"\nhttp.port: 9200\n'),
        ("# mine\nnode.attr.zone:   a # rack 7\n", '# mine\nnode.attr.zone: "c" # rack 7\n'),
        ("node:\n  attr:\n    zone: a\n    rack: b\n", 'node:\n  attr:\n    zone: "c"\n    rack: b\n'),
        ("node: {attr: {zone: a, rack: b}}\n", 'node: {attr: {zone: "c", rack: b}}\n'),
        ("a: &z z1\nnode.attr.zone: *z # here\n", 'a: &z z1\nnode.attr.zone: "c" # here\n'),
        ("node.attr.zone:\nb: 1\n", 'node.attr.zone: "c"\nb: 1\n'),
        ("node.attr.zone: c\n", "node.attr.zone: c\n"),
        ("http.port: 9200\n", 'http.port: 9200\nnode.attr.zone: "c"\n'),
        ("", 'node.attr.zone: "c"\n'),
    ],
)
def test_zone_attribute_is_replaced_in_place(before: str, after: str) -> None:
    assert translate_text(before, make_release(OS, "3.4.0"), **{"node.attr.zone": "c"}) == (after, ())


def test_default_is_added_only_if_setting_is_missing() -> None:
    for text, expected in (("a: 1\n", 'a: 1\npath.repo: ["/r"]\n'), ("path:\n  repo: /mine\n",) * 2):
        change = translate_local_settings(text.encode(), OS, make_release(OS, "3.4.0"), {}, {"path.repo": ["/r"]})
        assert change.content.decode() == expected


def test_role_names_are_mapped_between_engines() -> None:
    assert translate_roles(("master", "data_hot", "data_content", "ml"), make_release(OS, "1.3.20")) == (
        "master",
        "data",
    )
    assert translate_roles(("cluster_manager",), make_release(ES, "7.10.2")) == ("master",)


@pytest.mark.parametrize(("before", "reference"), list(pairwise(IMPLICIT_SETTINGS)))
def test_obsolete_settings_are_renamed_or_removed_with_note(before: str, reference: str) -> None:
    engine, version = reference.split(":")
    target, obsolete = make_release(EngineKind(engine), version), get_removed_settings(reference)
    for name in obsolete - (get_removed_settings(before) if before.startswith(engine) else set()):
        if (removed := find_removed_setting(name, target.engine, target.version)) is not None and removed.decide:
            continue  # covered by test_removed_settings.py
        text, notes = translate_text(f"{name}: true\nnode.name: n1\n", target)
        kept = [line for line in text.splitlines() if line != "node.name: n1"]
        assert len(kept) <= 1, name
        assert not [line for line in kept if line.split(":")[0] in obsolete], name
        assert len(notes) == 1, name
        assert name in re.split("[ ,:]+", notes[0]), name


@pytest.mark.parametrize("version", ["7.10.2", "7.17.29", "8.19.21"])
def test_supported_transport_tcp_settings_are_kept(version: str) -> None:
    names = ("keep_alive", "no_delay", "reuse_address", "send_buffer_size", "receive_buffer_size")
    text = "".join(f"transport.tcp.{name}: true\n" for name in names)
    assert translate_text(text, make_release(ES, version)) == (text, ())
