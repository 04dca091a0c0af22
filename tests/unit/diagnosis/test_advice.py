"""Tests that the steps fix the cause, and do no more than the recovery needs."""

from dataclasses import replace

import pytest

from shardlift.diagnosis.keystore_steps import KeystoreTransfer
from tests.support.diagnosis.operator import summarize_node
from tests.support.diagnosis.recordings import RecordedHost, diagnose, list_kinds

TIMEOUT = "systemd timed out, and stopped the node (TimeoutStartSec=1min 15s)"
HOST_CAUSES = {
    "permissions": "java.nio.file.AccessDeniedException: /etc/opensearch/node.key",
    "host_resource": "java.net.BindException: Address already in use",
    "unit": TIMEOUT,
}


def list_manual_steps(diagnosis):
    return [step["text"] for step in diagnosis["steps"] if step["kind"] == "configure" and not step["commands"]]


def copies_data(diagnosis):
    return "data-1.tar" in str(diagnosis["steps"])


@pytest.mark.parametrize("kind", HOST_CAUSES)
async def test_node_does_not_go_back_to_version_that_fails_for_same_cause(tmp_path, kind):
    host = RecordedHost(tmp_path, "opensearch", 2)
    host.install("2.19.5")
    host.fail(HOST_CAUSES[kind])
    diagnosis = await diagnose(host)
    assert summarize_node(diagnosis["nodes"][0]) == ("forward", "opensearch:2.19.5", {kind})
    assert (len(list_manual_steps(diagnosis)), copies_data(diagnosis)) == (1, True)


async def test_node_that_must_go_back_also_gets_fix_for_cause_that_would_remain(tmp_path):
    host = RecordedHost(tmp_path, "opensearch", 3)
    host.fail(HOST_CAUSES["permissions"])
    diagnosis = await diagnose(host)
    assert summarize_node(diagnosis["nodes"][0]) == ("back", "opensearch:2.19.4", {"old_index", "permissions"})
    assert len(list_manual_steps(diagnosis)) == 1


async def test_missing_data_role_is_found_without_log(tmp_path):
    host = RecordedHost(tmp_path, "elasticsearch-mapping", 1)
    (next(host.data.glob("indices/*")) / "0").mkdir(exist_ok=True)
    host.configure("node.roles: [master]", "xpack.security.enabled: false")
    host.fail()
    diagnosis = await diagnose(host)
    assert summarize_node(diagnosis["nodes"][0])[::2] == ("forward", {"missing_role"})
    assert "install" not in list_kinds(diagnosis)
    assert "`node.roles: [master, data]`" in list_manual_steps(diagnosis)[0]


@pytest.mark.parametrize(
    ("history", "number", "expected"),
    [
        ("opensearch", 2, False),
        ("opensearch", 3, False),
        ("elasticsearch-mapping", 1, True),
        ("elasticsearch-6", 0, True),
    ],
    ids=["same version", "back to its version", "data moves", "version not stored"],
)
async def test_data_is_copied_unless_its_own_version_starts_on_it_in_place(tmp_path, history, number, expected):
    host = RecordedHost(tmp_path, history, number)
    host.fail(host.log_cause if host.unit["state"] == "failed" else TIMEOUT)
    assert copies_data(await diagnose(host)) is expected


@pytest.mark.parametrize("has_plugin", [False, True])
async def test_security_settings_are_requested_only_with_security_plugin(tmp_path, has_plugin):
    host = RecordedHost(tmp_path, "opensearch", 3)
    if has_plugin:
        host.write("plugins/opensearch-security/plugin-descriptor.properties", b"opensearch.version=3.4.0")
    assert ("security plugin" in str(list_manual_steps(await diagnose(host)))) is has_plugin


@pytest.mark.parametrize("is_writable", [False, True])
async def test_root_runs_keystore_tool_only_if_engine_cannot_replace_it(tmp_path, is_writable):
    node = await RecordedHost(tmp_path, "elasticsearch-mapping", 1).examine()
    node = replace(node, config="/etc/elasticsearch", may_engine_own_home=is_writable)
    steps = KeystoreTransfer(node, node.written_by, "20260101-020000", "true").iter_steps()
    assert any('"$tool"' in line for step in steps for line in step.commands) is not is_writable
