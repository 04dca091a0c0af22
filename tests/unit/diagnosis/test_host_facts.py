"""Tests that facts from the host outrank guesses from the log, and that no advised release is known to fail."""

import shutil

import pytest

from shardlift.cli.display.diagnosis import print_diagnosis
from tests.support.diagnosis.operator import summarize_node
from tests.support.diagnosis.recordings import RecordedHost, diagnose, list_kinds

FIXED = "elasticsearch:7.17.29"
DESCRIPTOR = "plugins/mapper-size/plugin-descriptor.properties"
GUESSES = [
    "java.lang.IllegalArgumentException: property [name] is missing in [/usr/share/opensearch/plugins/a]",
    f"java.lang.IllegalArgumentException: property [name] is missing in [/usr/share/opensearch/{DESCRIPTOR}]",
]
LATER_S, EARLIER_S = "9999999999", "1"


async def summarize(host):
    return summarize_node((await diagnose(host))["nodes"][0])


def make_upgraded_host(directory, log_cause=GUESSES[0]):
    host = RecordedHost(directory, "opensearch", 2)
    host.install("2.19.5")
    host.fail(log_cause)
    return host


@pytest.mark.parametrize(
    ("installed", "way_out"),
    [("7.17.11", "forward"), ("7.17.21", "forward"), ("7.17.29", "forward"), ("7.10.2", "forward"), ("8.19.0", "back")],
)
async def test_release_that_rejects_its_own_data_is_never_the_target(tmp_path, installed, way_out):
    host = RecordedHost(tmp_path, "elasticsearch-setting", 1)
    host.install(installed)
    assert (await summarize(host))[:2] == (way_out, FIXED)


async def test_installed_release_with_the_fix_stays(tmp_path):
    host = RecordedHost(tmp_path, "elasticsearch-setting", 1)
    host.install("7.17.22")
    assert (await summarize(host))[:2] == ("forward", "elasticsearch:7.17.22")


async def test_fatal_index_setting_is_found_without_log(tmp_path):
    host = RecordedHost(tmp_path, "elasticsearch-setting", 1)
    host.unit = {"state": "stopped", "pid": "0"}
    assert await summarize(host) == ("forward", FIXED, {"rejected_metadata"})


async def test_fatal_index_setting_is_found_on_node_without_shards(tmp_path):
    host = RecordedHost(tmp_path, "elasticsearch-setting", 1)
    shutil.rmtree(host.data / "nodes/0/indices")
    assert await summarize(host) == ("forward", FIXED, {"rejected_metadata"})


async def test_diagnosis_of_fatal_index_setting_saves_data_and_installs_fixed_release(tmp_path, capsys, wording):
    diagnosis = await diagnose(RecordedHost(tmp_path, "elasticsearch-setting", 1))
    assert list_kinds(diagnosis) == ["stop", "backup", "download", "install", "start", "verify"]
    diagnosis["nodes"][0]["data_paths"] = ["/data"]
    print_diagnosis(diagnosis | {"steps": []})
    assert capsys.readouterr().out == wording


async def test_running_node_with_fatal_index_setting_gets_note(tmp_path, wording):
    assert (await diagnose(RecordedHost(tmp_path, "elasticsearch-setting", 0)))["notes"] == wording


async def test_release_that_rejects_an_index_for_unknown_reason_is_not_advised(tmp_path):
    host = RecordedHost(tmp_path, "elasticsearch-mapping", 0)
    host.fail(RecordedHost(tmp_path / "later", "elasticsearch-mapping", 1).log_cause)
    (node,) = (await diagnose(host))["nodes"]
    assert summarize_node(node) == ("unknown", None, {"rejected_metadata"})
    assert node["compatible"] == []


@pytest.mark.parametrize("log_cause", GUESSES)
@pytest.mark.parametrize("content", [b"", bytes(64)], ids=["empty", "zeros"])
async def test_damaged_plugin_outranks_guess(tmp_path, log_cause, content):
    host = make_upgraded_host(tmp_path, log_cause)
    host.write(DESCRIPTOR, content)
    assert await summarize(host) == ("back", "opensearch:2.19.4", {"damaged_plugin"})


async def test_precise_log_message_stays_beside_fact(tmp_path):
    host = make_upgraded_host(tmp_path, "java.net.BindException: Address already in use")
    host.write(DESCRIPTOR, b"")
    assert (await summarize(host))[2] == {"damaged_plugin", "host_resource"}


async def test_damaged_plugin_is_replaced_instead_of_repeating_failed_revert(tmp_path):
    host = make_upgraded_host(tmp_path)
    host.write(DESCRIPTOR, b"")
    host.unit["failed_revert_at_s"] = LATER_S
    diagnosis = await diagnose(host)
    assert summarize_node(diagnosis["nodes"][0])[:2] == ("forward", "opensearch:2.19.5")
    assert list_kinds(diagnosis) == ["stop", "backup", "download", "plugins", "start", "verify"]


@pytest.mark.parametrize(("time_s", "way_out"), [(LATER_S, "unknown"), (EARLIER_S, "back")])
async def test_failed_revert_is_not_advised_again_unless_node_has_started_since(tmp_path, time_s, way_out):
    host = make_upgraded_host(tmp_path)
    host.unit["failed_revert_at_s"] = time_s
    assert (await summarize(host))[0] == way_out


async def test_failed_revert_is_repeated_if_steps_also_move_the_data_back(tmp_path):
    host = RecordedHost(tmp_path, "elasticsearch-mapping", 1)
    host.unit["failed_revert_at_s"] = LATER_S
    assert (await summarize(host))[0] == "back"
