"""Tests that the list of removed settings matches the real engines, and that translation and checks follow it."""

from dataclasses import replace

import pytest

from shardlift.errors import DriverError
from shardlift.hosts.configuration.translation import translate_settings
from shardlift.images.catalog import ImageCatalog
from shardlift.model import Finding, ObservedHost, Readiness, Severity
from shardlift.planning.rules.removed_settings import no_removed_settings
from shardlift.releases.engine_release import EngineRelease
from shardlift.releases.removed_settings import find_removed_setting, load_removed_settings
from tests.support.clusters.observations import HOST, NAMES, NEW, make_observed_node, make_rule_input
from tests.support.removed_settings import IMPLICIT_SETTINGS, get_known_settings, get_removed_settings, parse_release

# Elasticsearch 8 still reads these, but only to ignore or reject them.
STILL_READ = {
    *(f"cluster.routing.allocation.{kind}._tier" for kind in ("exclude", "include", "require")),
    "index.translog.retention.age",
    "index.translog.retention.size",
}
ES_6, ES_7, ES_8 = (f"elasticsearch:{version}" for version in ("6.8.23", "7.17.29", "8.19.21"))


def test_settings_are_recorded_for_each_minor_version_in_catalog(tmp_path) -> None:
    lines = {image.reference.rpartition(".")[0] for image in ImageCatalog(tmp_path).list_images()}
    assert lines == {reference.rpartition(".")[0] for reference in IMPLICIT_SETTINGS}, "run tools/engine_settings.py"


@pytest.mark.parametrize("reference", IMPLICIT_SETTINGS)
def test_removed_settings_list_matches_each_release(reference: str) -> None:
    entries = {name: find_removed_setting(name, *parse_release(reference)) for name in get_removed_settings(reference)}
    assert sorted(name for name, entry in entries.items() if entry is None) == []
    assert (
        sorted(
            name
            for name in get_known_settings(reference) - STILL_READ
            if find_removed_setting(name, *parse_release(reference))
        )
        == []
    )
    renamed = {entry.rename_key(name) for name, entry in entries.items() if entry is not None and entry.new is not None}
    assert renamed - get_known_settings(reference) == set()


def test_settings_that_need_manual_action_have_reason_and_remedy() -> None:
    assert all(
        setting.alternative and setting.reason != "it was removed" and not setting.new
        for setting in load_removed_settings()
        if setting.decide
    )


def check_removed_settings(old: str, new: str, settings: dict[str, str], **more: object) -> list[Finding]:
    (engine, version), target = parse_release(old), parse_release(new)
    readiness = Readiness(hosts=(ObservedHost(NAMES[0], settings, 21, has_custom_java=False),))
    nodes = tuple(make_observed_node(name, str(version), engine=engine) for name in NAMES)
    image = replace(NEW, engine=target[0], version=target[1])
    return list(no_removed_settings(make_rule_input(nodes=nodes, image=image, readiness=readiness, **more)))


@pytest.mark.parametrize("old", IMPLICIT_SETTINGS)
def test_settings_added_by_engine_are_not_reported(old: str) -> None:
    """A node started with -p, as in every package, also reports its PID file as a setting."""
    added = dict.fromkeys((*IMPLICIT_SETTINGS[old], *({"pidfile", "node.pidfile"} & get_known_settings(old))), "x")
    for new in IMPLICIT_SETTINGS:
        if parse_release(new)[0] is parse_release(old)[0] and parse_release(new) > parse_release(old):
            assert check_removed_settings(old, new, added, has_operator_installation=True) == [], new


def translate_text(text: str, old: str = ES_7, new: str = ES_8) -> str:
    return translate_settings(
        text.encode(), EngineRelease(*parse_release(old)), EngineRelease(*parse_release(new))
    ).content.decode()


def test_renamed_settings_are_translated_and_obsolete_ones_dropped(wording) -> None:
    text = (
        "xpack.monitoring.enabled: true\ndiscovery.zen.no_master_block: all\ntransport.profiles.a.reuse_address: on\n"
    )
    assert translate_text(text) == "cluster.no_master_block: all\ntransport.profiles.a.tcp.reuse_address: on\n"
    (finding,) = check_removed_settings(
        ES_7, ES_8, {"discovery.zen.no_master_block": "all"}, has_operator_installation=True
    )
    assert all(name in finding.remedy for name in ("cluster.no_master_block", "elasticsearch.yml"))
    assert finding.remedy == wording


def test_disabled_remote_connect_omits_remote_cluster_client_role() -> None:
    assert translate_text("search.remote.connect: false\n") == "node.roles: [data, ingest, master, ml, transform]\n"


@pytest.mark.parametrize(
    ("name", "value", "old", "new"),
    [
        ("http.enabled", "false", ES_6, ES_7),
        ("xpack.ssl.key", "node.key", ES_6, ES_7),
        ("xpack.security.authc.realms.ldap1.type", "ldap", ES_6, ES_7),
        ("xpack.monitoring.exporters.far.auth.password", "hunter2", ES_7, ES_8),
        ("transport.profiles.apps.xpack.security.type", "client", ES_7, ES_8),
    ],
    ids=["http", "ssl", "realm", "exporter", "profile"],
)
def test_security_settings_are_not_removed_automatically(name: str, value: str, old: str, new: str, wording) -> None:
    with pytest.raises(DriverError) as refused:
        translate_text(f"{name}: {value}\n", old, new)
    assert name in refused.value.message
    assert refused.value.message == wording
    variants = ({}, {"has_operator_installation": True, "hosts": {NAMES[0]: HOST}}, {"has_operator_installation": True})
    findings = [
        finding for variant in variants for finding in check_removed_settings(old, new, {name: value}, **variant)
    ]
    assert [finding.severity for finding in findings] == [Severity.BLOCK, Severity.BLOCK, Severity.WARN]
    assert "hunter2" not in f"{findings} {refused.value.message}"


def test_http_enabled_is_removed_automatically_only_if_true() -> None:
    assert translate_text("a: 1\nhttp.enabled: yes\n", ES_6, ES_7) == "a: 1\n"
    with pytest.raises(DriverError):
        translate_text("http.enabled: off\n", ES_6, ES_7)
