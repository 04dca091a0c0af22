"""Tests that an upgrade changes only the settings that the target rejects in an operator's configuration file."""

from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from shardlift.errors import DriverError
from shardlift.hosts.configuration.change import ConfigChange
from shardlift.hosts.configuration.translation import translate_settings
from shardlift.hosts.configuration.yaml_settings import SettingsFile
from shardlift.model import EngineKind, Version
from shardlift.releases.engine_release import EngineRelease
from tests.support.removed_settings import get_removed_settings

DEFAULTS = Path(__file__).parents[2] / "data" / "config"


def parse_release(name: str) -> EngineRelease:
    engine, version = name.split()
    return EngineRelease(EngineKind(engine), Version.parse(version), secured=engine == "elasticsearch")


OS_2, OS_3 = parse_release("opensearch 2.19.4"), parse_release("opensearch 3.4.0")
ES_7, ES_8, ES_9 = (parse_release(f"elasticsearch {version}") for version in ("7.17.29", "8.19.21", "9.2.4"))


def read_default_config(version: str, name: str) -> str:
    return (DEFAULTS / f"opensearch-{version}" / name).read_text("utf-8")


def translate_to_os_3(text: str) -> ConfigChange:
    return translate_settings(text.encode(), OS_2, OS_3)


def translate_to_es_8(text: str) -> str:
    change = translate_settings(f"{text}xpack.security.enabled: false\n".encode(), ES_7, ES_8)
    return change.content.decode().removesuffix("xpack.security.enabled: false\n")


def test_compatible_file_is_unchanged() -> None:
    text = read_default_config("2.19.4", "opensearch.yml")
    assert translate_to_os_3(text) == ConfigChange(text.encode(), "", ())
    assert translate_to_os_3("") == ConfigChange(b"", "", ())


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
def test_only_unsupported_settings_are_removed(text: str, expected: str) -> None:
    change = translate_to_os_3(text)
    assert change.content.decode() == expected
    assert all(".yml: remove " in note for note in change.notes)
    assert translate_to_os_3(expected) == ConfigChange(expected.encode(), "", ())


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
def test_renamed_setting_keeps_its_value(text: str, expected: str) -> None:
    text, expected = (f"{content.rstrip()}\n" for content in (text, expected))
    assert translate_to_es_8(text) == expected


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
def test_legacy_role_flags_become_node_roles_for_elasticsearch_8(text: str, expected: str) -> None:
    assert translate_to_es_8(text) == expected


def test_fully_indented_file_stays_valid() -> None:
    change = translate_settings(b"  xpack.security.enabled: false\n  node.data: false\n", ES_7, ES_8)
    roles = "node.roles: [ingest, master, ml, remote_cluster_client]"
    assert change.content.decode() == f"  xpack.security.enabled: false\n  {roles}\n"


def test_byte_order_mark_is_preserved_and_first_line_is_translated() -> None:
    assert translate_to_os_3("\ufeffgateway.expected_nodes: 3\na: 1\n").content.decode() == "\ufeffa: 1\n"
    changed = translate_settings("\ufeffnode.data: off\nxpack.security.enabled: no\n".encode(), ES_7, ES_8).content
    assert changed.decode().startswith("\ufeffnode.roles: [")


@pytest.mark.parametrize("value", ["prod\t# ours", "prod\t", "prod \t \t# ours", "a\tb"])
def test_tabs_after_value_are_preserved(value: str) -> None:
    text = f"cluster.name: {value}\na: 1\n"
    assert translate_to_os_3(f"{text}gateway.expected_nodes: 3\t# three\n").content.decode() == text
    assert SettingsFile(text.encode(), "x").settings.keys() == {"cluster.name", "a"}


def test_non_utf8_file_raises_error_with_line_number(wording) -> None:
    """The engine also rejects a configuration file that is not UTF-8."""
    with pytest.raises(DriverError) as raised:
        translate_settings("a: 1\n# für uns\n".encode("latin-1"), OS_2, OS_3)
    assert raised.value.message == wording


def test_legacy_role_and_master_settings_are_kept_for_opensearch() -> None:
    text = "node.master: true\nnode.data: false\ncluster.initial_master_nodes: [a]\n"
    assert translate_to_os_3(text).content.decode() == text


REMOVED_IN_OS_3 = get_removed_settings("opensearch:3.4.0") - get_removed_settings("opensearch:2.19.6")


@pytest.mark.parametrize("name", sorted(REMOVED_IN_OS_3))
def test_settings_removed_in_opensearch_3_are_dropped(name: str) -> None:
    """Check every removed setting in both flat and nested YAML form."""
    section, _, key = name.rpartition(".")
    for text in (f"a: 1\n{name}: 7\n", f"a: 1\n{section}:\n  {key}: 7\n"):
        change = translate_to_os_3(text)
        assert not SettingsFile(change.content, "new").settings.keys() & {*REMOVED_IN_OS_3, section}
        assert len(change.notes) == 1
        assert name in change.notes[0]


@pytest.mark.parametrize(
    "text",
    [
        pytest.param("a: 1\n\tb: 2\n", id="tab-indent"),
        pytest.param("a: 1\nb:\t2\n", id="tab-before-value"),
        pytest.param("a: 1\nb: '2'\t# c\n", id="tab-before-comment"),
        pytest.param('a: "\\U99999999"\n', id="bad-escape"),
        pytest.param("a: 1\n" + "{" * 5000, id="deep-brackets"),
        pytest.param("- " * 5000, id="deep-lists"),
        pytest.param("# long\n" * 20_000, id="too-long"),
        pytest.param("- a\n", id="list"),
        pytest.param("? [a]\n: 1\n", id="list-key"),
        pytest.param("a: 1\nb: 1\na: 2\n", id="duplicate"),
        pytest.param("path.data: /a\npath:\n  data: /b\n", id="nested-duplicate"),
        pytest.param("gateway.expected_nodes: &n 3\na: *n\n", id="anchor"),
        pytest.param("a: &n 1\ngateway.expected_nodes: &n 3\nb: *n\n", id="redefined-anchor"),
        pytest.param("gateway: {expected_nodes: 3, recover_after_time: 5m}\n", id="flow-mapping"),
        pytest.param("{gateway.expected_nodes: 3, a: 1}\n", id="flow-document"),
    ],
)
def test_file_that_cannot_be_edited_safely_raises_error_with_remedy(text: str, wording) -> None:
    with pytest.raises(DriverError) as caught:
        translate_to_os_3(text)
    assert caught.value.message == wording
    assert caught.value.remedy


def test_yaml_syntax_error_includes_line_number() -> None:
    with pytest.raises(DriverError, match=r"\b3\b.*opensearch\.yml") as caught:
        translate_to_os_3("a: 1\nb\n")
    assert caught.value.remedy


@pytest.mark.parametrize(
    "text",
    [
        pytest.param("node.master: ${MASTER}\n", id="variable"),
        pytest.param("node.master: y\n", id="not-boolean"),  # the engines parse this as a string
        pytest.param("network.tcp.connect_timeout: 1s\ntransport.tcp.connect_timeout: 2s\n", id="conflict"),
    ],
)
def test_ambiguous_value_raises_error(text: str, wording) -> None:
    with pytest.raises(DriverError) as raised:
        translate_to_es_8(text)
    assert raised.value.message == wording


def test_elasticsearch_config_is_not_converted_to_opensearch(wording) -> None:
    with pytest.raises(DriverError) as raised:
        translate_settings(b"xpack.security.enabled: true\n", parse_release("elasticsearch 7.10.2"), OS_2)
    assert raised.value.message == wording


def test_upgrade_to_elasticsearch_8_requires_explicit_security_setting(wording) -> None:
    """Elasticsearch 8 enables security by default, and then requires TLS."""
    with pytest.raises(DriverError) as caught:
        translate_settings(b"cluster.name: books\n", ES_7, ES_8)
    assert caught.value.message == wording
    assert "`xpack.security.enabled: false`" in str(caught.value.remedy)
    for text, source, target in (
        ("xpack:\n  security:\n    enabled: true\n", ES_7, ES_8),
        ("cluster.name: books\n", ES_8, ES_9),
        ("cluster.name: books\n", parse_release("elasticsearch 7.10.2"), ES_7),
    ):
        assert translate_settings(text.encode(), source, target).content == text.encode()


def test_diff_masks_passwords() -> None:
    change = translate_to_os_3("keystore_password: abc\ngateway.expected_nodes: 3\nsecrets:\n  token: 'def'\n")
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


@pytest.mark.slow
@given(
    st.permutations((*KEPT, *REFUSED, "thread_pool:\n")),
    st.permutations(NESTED),
    st.sampled_from(("\n", "\r\n", "\r")),
    st.booleans(),
)
def test_supported_settings_are_preserved_byte_for_byte(
    parts: list[str], nested: list[str], line_end: str, open_end: bool
) -> None:
    section = "".join(["thread_pool:\n", *nested])
    kept = "".join(["thread_pool:\n", *(line for line in nested if "queue_size" not in line)])
    before = "".join(section if part == "thread_pool:\n" else part for part in parts)
    after = "".join(kept if part == "thread_pool:\n" else part for part in parts if part not in REFUSED)
    if open_end and parts[-1] in KEPT:
        before, after = before[:-1], after[:-1]
    before, after = before.replace("\n", line_end), after.replace("\n", line_end)
    assert translate_to_os_3(before).content.decode() == after
    assert translate_to_os_3(after).content.decode() == after, "the translation is idempotent"


YAML_FRAGMENTS = (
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


@given(st.lists(st.sampled_from((*YAML_FRAGMENTS, "gateway.expected_nodes: 1\n")), max_size=20).map("".join))
def test_arbitrary_text_is_translated_or_rejected(text: str) -> None:
    try:
        change = translate_to_os_3(text)
    except DriverError:
        return
    lines = iter(text.splitlines(keepends=True))
    assert all(line in lines for line in change.content.decode().splitlines(keepends=True))
