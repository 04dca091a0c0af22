"""Tests that the list of removed settings matches the real engines, and that translation and checks follow it."""

from __future__ import annotations

from dataclasses import replace

import pytest

from shardlift.errors import DriverError
from shardlift.hosts.configuration.translate import Release, translate_settings
from shardlift.images.catalogue import Catalogue
from shardlift.model import Finding, HostSeen, Readiness, Severity
from shardlift.planning.rules.removed_settings import no_removed_settings
from shardlift.releases.removed_settings import all_removed, removed_in
from tests.support.clusters.observations import HOST, NAMES, NEW, member, rule_input
from tests.support.removed_settings import ADDS, gone, known, release

# Elasticsearch 8 still reads these, but only to ignore or reject them.
STILL_READ = {
    *(f"cluster.routing.allocation.{kind}._tier" for kind in ("exclude", "include", "require")),
    "index.translog.retention.age",
    "index.translog.retention.size",
}
ES_6, ES_7, ES_8 = (f"elasticsearch:{version}" for version in ("6.8.23", "7.17.29", "8.19.21"))


def test_each_line_of_the_catalogue_is_recorded(tmp_path) -> None:
    lines = {image.reference.rpartition(".")[0] for image in Catalogue(tmp_path).all()}
    assert lines == {reference.rpartition(".")[0] for reference in ADDS}, "run tools/engine_settings.py"


@pytest.mark.parametrize("reference", ADDS)
def test_the_list_has_exactly_what_a_release_has_forgotten(reference: str) -> None:
    entries = {name: removed_in(name, *release(reference)) for name in gone(reference)}
    assert sorted(name for name, entry in entries.items() if entry is None) == []
    assert sorted(name for name in known(reference) - STILL_READ if removed_in(name, *release(reference))) == []
    renamed = {entry.renamed(name) for name, entry in entries.items() if entry is not None and entry.new is not None}
    assert renamed - known(reference) == set()


def test_each_setting_that_a_person_must_decide_says_why_and_how() -> None:
    assert all(one.instead and one.why != "it was removed" and not one.new for one in all_removed() if one.decide)


def findings(old: str, new: str, settings: dict[str, str], **more: object) -> list[Finding]:
    (engine, version), target = release(old), release(new)
    ready = Readiness(hosts=(HostSeen(NAMES[0], settings, 21, own_java=False),))
    nodes = tuple(member(name, str(version), engine=engine) for name in NAMES)
    image = replace(NEW, engine=target[0], version=target[1])
    return list(no_removed_settings(rule_input(nodes=nodes, image=image, readiness=ready, **more)))


@pytest.mark.parametrize("old", ADDS)
def test_nobody_is_asked_to_remove_what_a_node_has_added_itself(old: str) -> None:
    """A node started with -p, as in every package, also reports its PID file as a setting."""
    added = dict.fromkeys((*ADDS[old], *({"pidfile", "node.pidfile"} & known(old))), "x")
    for new in ADDS:
        if release(new)[0] is release(old)[0] and release(new) > release(old):
            assert findings(old, new, added, operated=True) == [], new


def translated(text: str, old: str = ES_7, new: str = ES_8) -> str:
    return translate_settings(text.encode(), Release(*release(old)), Release(*release(new))).content.decode()


def test_what_lives_on_gets_its_new_name_and_the_rest_goes() -> None:
    text = (
        "xpack.monitoring.enabled: true\ndiscovery.zen.no_master_block: all\ntransport.profiles.a.reuse_address: on\n"
    )
    assert translated(text) == "cluster.no_master_block: all\ntransport.profiles.a.tcp.reuse_address: on\n"
    (finding,) = findings(ES_7, ES_8, {"discovery.zen.no_master_block": "all"}, operated=True)
    assert finding.remedy.startswith("rename it to cluster.no_master_block in elasticsearch.yml")


def test_a_node_that_may_not_connect_to_other_clusters_does_not_get_that_role() -> None:
    assert translated("search.remote.connect: false\n") == "node.roles: [data, ingest, master, ml, transform]\n"


@pytest.mark.parametrize(
    ("name", "value", "old", "new"),
    [
        ("http.enabled", "false", ES_6, ES_7),
        ("xpack.ssl.key", "node.key", ES_6, ES_7),
        ("xpack.security.authc.realms.ldap1.type", "ldap", ES_6, ES_7),
        ("xpack.monitoring.exporters.far.auth.password", "hunter2", ES_7, ES_8),
        ("transport.profiles.apps.xpack.security.type", "client", ES_7, ES_8),
    ],
)
def test_what_protects_a_node_is_left_to_a_person(name: str, value: str, old: str, new: str) -> None:
    with pytest.raises(DriverError, match="Shardlift does not remove it") as refused:
        translated(f"{name}: {value}\n", old, new)
    ways = ({}, {"operated": True, "hosts": {NAMES[0]: HOST}}, {"operated": True})
    found = [one for way in ways for one in findings(old, new, {name: value}, **way)]
    assert [one.severity for one in found] == [Severity.BLOCK, Severity.BLOCK, Severity.WARN]
    assert "hunter2" not in f"{found} {refused.value.message}"


def test_only_the_value_that_protects_is_left_to_a_person() -> None:
    assert translated("a: 1\nhttp.enabled: yes\n", ES_6, ES_7) == "a: 1\n"
    with pytest.raises(DriverError):
        translated("http.enabled: off\n", ES_6, ES_7)
