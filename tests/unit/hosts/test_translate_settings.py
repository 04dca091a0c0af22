"""Tests that an upgrade changes only the settings that the target rejects in an operator's configuration file."""

from __future__ import annotations

from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from shardlift.errors import DriverError
from shardlift.hosts.configuration.change import Change
from shardlift.hosts.configuration.translate import Release, translate_settings
from shardlift.hosts.configuration.yaml_settings import SettingsFile
from shardlift.model import EngineKind, Version
from tests.support.removed_settings import gone

DEFAULTS = Path(__file__).parents[2] / "data" / "config"


def release(name: str) -> Release:
    engine, version = name.split()
    return Release(EngineKind(engine), Version.parse(version), secured=engine == "elasticsearch")


OS_2, OS_3 = release("opensearch 2.19.4"), release("opensearch 3.4.0")
ES_7, ES_8, ES_9 = (release(f"elasticsearch {version}") for version in ("7.17.29", "8.19.21", "9.2.4"))


def default(version: str, name: str) -> str:
    return (DEFAULTS / f"opensearch-{version}" / name).read_text("utf-8")


def for_os_3(text: str) -> Change:
    return translate_settings(text.encode(), OS_2, OS_3)


def for_es_8(text: str) -> str:
    change = translate_settings(f"{text}xpack.security.enabled: false\n".encode(), ES_7, ES_8)
    return change.content.decode().removesuffix("xpack.security.enabled: false\n")


def test_a_file_that_fits_does_not_change() -> None:
    text = default("2.19.4", "opensearch.yml")
    assert for_os_3(text) == Change(text.encode(), "", ())
    assert for_os_3("") == Change(b"", "", ())


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("a: 1\ngateway.expected_nodes: 3  # three\nb: 2\n", "a: 1\nb: 2\n"),
        ("gateway:\n  expected_nodes: 3\n", ""),
        ("gateway:\n  expected_nodes: 3\n  recover_after_time: 5m\n", "gateway:\n  recover_after_time: 5m\n"),
        ("gateway:\n  # why\n  expected_nodes: 3\n\n# next\nb: 2\n", "  # why\n\n# next\nb: 2\n"),
        (
            "thread_pool:\n  search.max_queue_size: 3\n  search:\n    size: 4\n",
            "thread_pool:\n  search:\n    size: 4\n",
        ),
        ("gateway: {expected_nodes: 3, recover_after_nodes: 2}\nb: 2", "b: 2"),
        ("b: 2\r\n'gateway.expected_nodes': 3", "b: 2\r\n"),
        ("gateway.expected_nodes: >-\n  3\n\n# next\n", "\n# next\n"),
        ("gateway.expected_nodes:\n# next\nb:\n", "# next\nb:\n"),
        ("a: &n 3\ngateway.expected_nodes: *n\nb: *n\n", "a: &n 3\nb: *n\n"),
    ],
)
def test_refused_settings_disappear_and_nothing_else(text: str, expected: str) -> None:
    change = for_os_3(text)
    assert change.content.decode() == expected
    assert all(note.startswith("Shardlift removes ") for note in change.notes)
    assert for_os_3(expected) == Change(expected.encode(), "", ())


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("transport.tcp.port: 9300  # ours\n", "transport.port: 9300  # ours\n"),
        ('"processors" : 4\n', '"node.processors" : 4\n'),
        ("transport:\n  tcp_no_delay: true\n", "transport:\n  tcp.no_delay: true\n"),
        ("transport:\n  tcp:\n    port: 9300\n  host: h", "transport.port: 9300\ntransport:\n  host: h"),
        (
            "discovery:\n  zen:\n    minimum_master_nodes: 2\n    ping.unicast.hosts: # all\n    - a\n    - b:9301\n",
            "discovery.seed_hosts: # all\n    - a\n    - b:9301\n",
        ),
        ("processors: 4\nnode.processors: 8\n", "node.processors: 8\n"),
    ],
)
def test_a_setting_gets_its_new_name_and_keeps_its_value(text: str, expected: str) -> None:
    text, expected = (f"{one.rstrip()}\n" for one in (text, expected))
    assert for_es_8(text) == expected


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("node.master: true\nnode.data: true\n", ""),
        ("node.master: true\nnode.data: false\n", "node.roles: [ingest, master, ml, remote_cluster_client]\n"),
        (
            "node:\n  name: n\n  master: false\n  ml: false\n  ingest: 'false'\ncluster.remote.connect: false\n",
            "node.roles: [data, transform]\nnode:\n  name: n\n",
        ),
        (
            "node.voting_only: true\r\n",
            "node.roles: [data, ingest, master, ml, remote_cluster_client, transform, voting_only]\r\n",
        ),
        ("node.roles: [master]\ncluster.remote.connect: false\n", "node.roles: [master]\n"),
        *((f"node.data: {true}\n", "") for true in ("yes", "on", "True", "ON", '"true"')),
        *(
            (f"node.data: {false}\n", "node.roles: [ingest, master, ml, remote_cluster_client]\n")
            for false in ("no", "off", "False", "'false'")
        ),
    ],
)
def test_elasticsearch_8_gets_the_same_roles_as_a_list(text: str, expected: str) -> None:
    assert for_es_8(text) == expected


def test_a_file_whose_lines_are_all_indented_stays_valid() -> None:
    change = translate_settings(b"  xpack.security.enabled: false\n  node.data: false\n", ES_7, ES_8)
    roles = "node.roles: [ingest, master, ml, remote_cluster_client]"
    assert change.content.decode() == f"  xpack.security.enabled: false\n  {roles}\n"


def test_a_byte_order_mark_hides_nothing_and_stays_in_front() -> None:
    assert for_os_3("\ufeffgateway.expected_nodes: 3\na: 1\n").content.decode() == "\ufeffa: 1\n"
    changed = translate_settings("\ufeffnode.data: off\nxpack.security.enabled: no\n".encode(), ES_7, ES_8).content
    assert changed.decode().startswith("\ufeffnode.roles: [")


@pytest.mark.parametrize("value", ["prod\t# ours", "prod\t", "prod \t \t# ours", "a\tb"])
def test_tabs_after_a_value_stay(value: str) -> None:
    text = f"cluster.name: {value}\na: 1\n"
    assert for_os_3(f"{text}gateway.expected_nodes: 3\t# three\n").content.decode() == text
    assert SettingsFile(text.encode(), "x").settings.keys() == {"cluster.name", "a"}


def test_a_file_in_another_encoding_is_an_error_with_its_line() -> None:
    """The engine also rejects a configuration file that is not UTF-8."""
    with pytest.raises(DriverError, match=r"line 2 of opensearch\.yml is not UTF-8"):
        translate_settings("a: 1\n# für uns\n".encode("latin-1"), OS_2, OS_3)


def test_opensearch_still_accepts_old_names_of_roles_and_initial_masters() -> None:
    text = "node.master: true\nnode.data: false\ncluster.initial_master_nodes: [a]\n"
    assert for_os_3(text).content.decode() == text


GONE = gone("opensearch:3.4.0") - gone("opensearch:2.19.6")


@pytest.mark.parametrize("name", sorted(GONE))
def test_no_setting_that_opensearch_3_has_forgotten_remains(name: str) -> None:
    """Check every removed setting in both flat and nested YAML form (trap 4)."""
    section, _, key = name.rpartition(".")
    for text in (f"a: 1\n{name}: 7\n", f"a: 1\n{section}:\n  {key}: 7\n"):
        change = for_os_3(text)
        assert not SettingsFile(change.content, "new").settings.keys() & {*GONE, section}
        assert len(change.notes) == 1
        assert name in change.notes[0]


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("a: 1\n\tb: 2\n", "cannot read line 2 of opensearch.yml: it contains a tab"),
        ("a: 1\nb:\t2\n", "cannot read line 2 of opensearch.yml: it contains a tab"),
        ("a: 1\nb: '2'\t# c\n", "cannot read line 2 of opensearch.yml: it contains a tab"),
        ("a: 1\nb\n", "cannot read line 3 of opensearch.yml"),
        ('a: "\\U99999999"\n', "cannot read opensearch.yml"),
        ("a: 1\n" + "{" * 5000, "line 2 of opensearch.yml has more than 100 brackets"),
        ("- " * 5000, "cannot read opensearch.yml"),
        ("# long\n" * 20_000, "has 140000 characters"),
        ("- a\n", "no settings"),
        ("? [a]\n: 1\n", "line 1 of opensearch.yml has a key that is not a string"),
        ("a: 1\nb: 1\na: 2\n", "sets a twice, on lines 1 and 3"),
        ("path.data: /a\npath:\n  data: /b\n", "sets path.data twice, on lines 1 and 3"),
        ("gateway.expected_nodes: &n 3\na: *n\n", "cannot change gateway.expected_nodes"),
        ("a: &n 1\ngateway.expected_nodes: &n 3\nb: *n\n", "cannot change gateway.expected_nodes"),
        ("gateway: {expected_nodes: 3, recover_after_time: 5m}\n", "cannot change gateway.expected_nodes"),
        ("{gateway.expected_nodes: 3, a: 1}\n", "cannot change gateway.expected_nodes"),
    ],
)
def test_a_file_that_shardlift_would_damage_is_an_error_with_a_remedy(text: str, message: str) -> None:
    with pytest.raises(DriverError, match=message) as caught:
        for_os_3(text)
    assert caught.value.remedy


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("node.master: ${MASTER}\n", r"cannot translate its value '\$\{MASTER\}'"),
        ("node.master: y\n", "cannot translate its value 'y'"),  # the engines parse this as a string
        ("network.tcp.connect_timeout: 1s\ntransport.tcp.connect_timeout: 2s\n", "into transport.connect_timeout"),
    ],
)
def test_only_a_person_can_decide_between_two_values(text: str, message: str) -> None:
    with pytest.raises(DriverError, match=message):
        for_es_8(text)


def test_shardlift_does_not_make_an_opensearch_yml_from_an_elasticsearch_yml() -> None:
    with pytest.raises(DriverError, match="uses different settings for TLS"):
        translate_settings(b"xpack.security.enabled: true\n", release("elasticsearch 7.10.2"), OS_2)


def test_elasticsearch_8_needs_a_choice_about_security() -> None:
    """Elasticsearch 8 enables security by default, and then requires TLS (trap 14)."""
    with pytest.raises(DriverError, match=r"does not set xpack\.security\.enabled") as caught:
        translate_settings(b"cluster.name: books\n", ES_7, ES_8)
    assert "`xpack.security.enabled: false`" in str(caught.value.remedy)
    for text, source, target in (
        ("xpack:\n  security:\n    enabled: true\n", ES_7, ES_8),
        ("cluster.name: books\n", ES_8, ES_9),
        ("cluster.name: books\n", release("elasticsearch 7.10.2"), ES_7),
    ):
        assert translate_settings(text.encode(), source, target).content == text.encode()


def test_the_diff_shows_changes_but_no_passwords() -> None:
    change = for_os_3("keystore_password: abc\ngateway.expected_nodes: 3\nsecrets:\n  token: 'def'\n")
    assert "\n-gateway.expected_nodes: 3\n" in change.diff
    assert "\n keystore_password: ***\n" in change.diff
    assert "abc" not in change.diff
    assert "def" not in change.diff


KEPT = (
    "# a comment: with: colons\n",
    "\n",
    "cluster.name:   books   # ours\n",
    "path:\n    data: [/a,\n      /b]\n    # where\n    logs: '/var/log/x'\n",
    'node.attr.zone: &zone "a"\nnode.attr.rack: *zone\n',
    "discovery.seed_hosts:\n- a\n\n- b:9300\n",
    "network: {host: _site_, bind_host: [a, b]}\n",
    "motd: |\n  gateway.expected_nodes: 3\n\n  # text\n",
)
REFUSED = (
    "gateway.expected_nodes: 3\n",
    "compatibility.override_main_response_version:   'true' # old clients\n",
    "index:\n  store.hybrid:\n      mmap.extensions:\n      - a\n      - b\n",
    '"knn.plugin.enabled": true\n',
    "plugins.sql: {delete.enabled: true}\n",
)
NESTED = ("  search.size: 4\n", "  # inside\n", "  search:\n    max_queue_size: 3\n", "  search.min_queue_size: 3\n")


@given(
    st.permutations((*KEPT, *REFUSED, "thread_pool:\n")),
    st.permutations(NESTED),
    st.sampled_from(("\n", "\r\n", "\r")),
    st.booleans(),
)
def test_everything_that_opensearch_accepts_stays_byte_for_byte(
    parts: list[str], nested: list[str], line_end: str, open_end: bool
) -> None:
    section = "".join(["thread_pool:\n", *nested])
    kept = "".join(["thread_pool:\n", *(line for line in nested if "queue_size" not in line)])
    before = "".join(section if part == "thread_pool:\n" else part for part in parts)
    after = "".join(kept if part == "thread_pool:\n" else part for part in parts if part not in REFUSED)
    if open_end and parts[-1] in KEPT:
        before, after = before[:-1], after[:-1]
    before, after = before.replace("\n", line_end), after.replace("\n", line_end)
    assert for_os_3(before).content.decode() == after
    assert for_os_3(after).content.decode() == after, "it may run again"


PIECES = (
    "a",
    "b",
    ":",
    ": ",
    " ",
    "\n",
    "\n  ",
    "\n- ",
    "\t",
    " # ",
    "&x ",
    "*x",
    *"{}[],'\"|>?!%\r\0",
    "---\n",
    "<<",
    "\\U99999999",
)


@given(st.lists(st.sampled_from((*PIECES, "gateway.expected_nodes: 1\n")), max_size=20).map("".join))
def test_any_text_is_translated_or_refused(text: str) -> None:
    try:
        change = for_os_3(text)
    except DriverError:
        return
    lines = iter(text.splitlines(keepends=True))
    assert all(line in lines for line in change.content.decode().splitlines(keepends=True))
