"""Each step of each recovery fails, and the steps of the next diagnosis must lead to the same node as without that.

The hosts, systemd, apt and dpkg are real. The engine is `tests/support/diagnosis/replay_engine.py`.
"""

from dataclasses import replace

import pytest

from tests.support.diagnosis import broken_nodes
from tests.support.diagnosis.replay_node import (
    Fault,
    ReplayNode,
    assert_secrets,
    get_outcome,
    list_host_steps,
    split_steps,
)

_HALF = '$real "$@" | head -c 5000'
_DATA_COPY = Fault("tar", "/var/lib", _HALF, kills=True)
_DATA_MOVE = Fault("mv", "indices", kills=True)
_APT = Fault("apt-get", "force-confold")
_IMPORT = Fault("python3", "add-file.* s3", kills=True)
_PLUGIN_INSTALLATION = Fault("python3", "zipfile", '$real "$@"', kills=True)
_POSTINST = Fault("systemctl", "systemd-sysctl", kills=True)
# The faults of each step, by the beginning of its text.
_FAULTS = {
    "Stop": [Fault("systemctl", "stop")],
    "Save the configuration of": [Fault("tar", "/etc", _HALF, kills=True)],
    "Save the configuration and the data": [_DATA_COPY],
    "Download Elasticsearch": [Fault("apt-get", "download-only")],
    "Download OpenSearch": [Fault("apt-get", "download-only")],
    "Download the plugin": [Fault("curl", "zip", '$real "$@"; truncate -s 99 /var/cache/*.zip')],
    "Export the secure settings": [Fault("python3", "show s3", "printf tw", kills=True)],
    "Move the data": [_DATA_MOVE, Fault("mv", "restoring [^ ]*nodes$")],
    "Install": [_APT, _POSTINST],
    "Install Elasticsearch": [
        Fault("dpkg-deb", "fsys-tarfile", _HALF),  # dpkg reverts, and the newer package creates a keystore
        Fault("dpkg-deb", "fsys-tarfile", '$real "$@" | head -c 50000', kills=True),
        # dpkg removes the previous release's files last.
        Fault("dpkg-deb", "fsys-tarfile", '$real "$@" | tar -x -C / ./usr/share', kills=True),
    ],
    "Install OpenSearch": [Fault("apt-mark", "^hold", kills=True)],
    "Point the link": [Fault("ln", "opensearch")],
    "Replace these plugins": [Fault("rm", "plugins/", '$real "${!#}"/*.properties', kills=True), _PLUGIN_INSTALLATION],
    "Add the secure settings": [_IMPORT],
    "Adapt jvm.options": [Fault("sed", "jvm.options")],
    "Remove or rename": [Fault("sed", "yml")],
    "Let the user": [Fault("chmod", "keystore", kills=True)],
    "Start": [Fault("systemctl", "^start")],
}


def recover_without_failure(node):
    """Return the steps and the resulting state, after checking that state against the broken node."""
    before = node.describe()
    diagnosis = node.recover()
    state = node.describe()
    assert get_outcome(diagnosis) == node.breakage.outcome
    assert node.diagnose().is_healthy == (node.breakage.outcome[0] != "snapshot")
    assert f"data copies: {node.breakage.data_copies}" in state
    assert select_index_files(state) == select_index_files(before) != set()
    assert any(" hold " in line for line in state) == any(" hold " in line for line in before)
    assert_secrets(state)
    return list_host_steps(diagnosis.steps), state


def select_index_files(state):
    return {line.replace("/nodes/0", "") for line in state if "/indices/" in line and not line.startswith("saved")}


def sweep(node, steps, cases, expected):
    """Run each case, which is the beginning of a step's text and a fault. Return the problems."""
    problems = []
    for text, fault in cases:
        node.reset()
        earlier, step = split_steps(steps, text)
        try:
            node.follow(earlier)
            node.interrupt(step, fault)
            node.recover()
            if (state := node.describe()) != expected:
                problems.append(f"{text}, {fault}: lacks {sorted(expected - state)}, has {sorted(state - expected)}")
        except AssertionError as error:
            problems.append(f"{text}, {fault}: {error}")
    return problems


@pytest.mark.parametrize(
    "name",
    [
        "back",
        "forward_after_downgrade",
        "forward_with_converted_keystore",
        "outdated_plugin",
        "half_configured",
        "corrupt_metadata",
        "unreadable_keystore",
        "linked_archive",
    ],
)
def test_failure_of_any_step_does_not_change_result(rack, tmp_path, capsys, name):
    node = ReplayNode(rack, tmp_path, getattr(broken_nodes, name.upper()))
    steps, expected = recover_without_failure(node)
    cases = [
        (step.text, fault)
        for step in steps
        for text in _FAULTS
        if step.text.startswith(text)
        for fault in _FAULTS[text]
    ]
    assert {text for text, _ in cases} == {step.text for step in steps}

    problems = sweep(node, steps, cases, expected)

    with capsys.disabled():
        kills = sum(fault.kills for _, fault in cases)
        print(f"\n{name}: {len(steps)} steps, {len(cases)} faults ({kills} with SIGKILL), {len(problems)} problems")
    assert not problems, "\n\n".join(problems)


def test_killed_rpm_transaction_does_not_change_result(rack, tmp_path):
    node = ReplayNode(rack, tmp_path, broken_nodes.BACK_WITH_RPM)
    steps, expected = recover_without_failure(node)

    problems = sweep(node, steps, [("Install", _POSTINST)], expected)

    assert not problems, problems[0]


def test_backup_of_configuration_does_not_satisfy_steps_that_need_data(rack, tmp_path):
    script = "create 7.17.29 rejected-mapping; systemctl mask $engine"
    node = ReplayNode(rack, tmp_path, replace(broken_nodes.BACK, script=script))
    node.follow(split_steps(node.diagnose().steps, "Start")[0])
    node.run("ls /var/backups/*/config.tar; systemctl unmask $engine; replace 8.19.0; ! systemctl start $engine")
    before = node.describe()
    assert "data copies: 0" in before

    steps = node.diagnose().steps

    node.interrupt(split_steps(steps, "Save the configuration and the data")[1], _DATA_COPY)
    for text in ("Export", "Move", "Install"):
        with pytest.raises(AssertionError, match="run the backup step first"):
            node.follow([split_steps(steps, text)[1]])
    assert node.describe() == before
    node.follow(steps)
    assert {"ActiveState=active", "data copies: 1"} <= node.describe()


def test_backup_of_different_data_is_not_reused(rack, tmp_path):
    node = ReplayNode(rack, tmp_path, broken_nodes.FORWARD_WITH_CONVERTED_KEYSTORE)
    node.follow(split_steps(node.diagnose().steps, "Remove")[0])
    node.run("cp -a $releases/7.17.29/data /mnt/disk; chown -R $engine: /mnt/disk; mount --bind /mnt/disk $data")

    node.recover()

    assert {"ActiveState=active", "data copies: 2"} <= node.describe()


def test_start_timeout_needs_no_copy_of_data(rack, tmp_path):
    recover_without_failure(ReplayNode(rack, tmp_path, broken_nodes.START_TIMEOUT))


def test_linked_archive_goes_back_without_changing_either_directory(rack, tmp_path):
    node = ReplayNode(rack, tmp_path, broken_nodes.LINKED_ARCHIVE)
    listing = "find /opt/opensearch-* -type f -exec md5sum {} + | sort"
    before = node.run(listing)

    node.recover()

    assert node.run("readlink -f /opt/opensearch") == "/opt/opensearch-2.19.4\n"
    assert node.run(listing) == before


@pytest.mark.parametrize(("version", "way_out"), [("2.19.4", "repair"), ("3.4.0", "back")])
def test_node_that_apt_has_stopped_starts_on_version_of_its_data(rack, tmp_path, version, way_out):
    node = ReplayNode(rack, tmp_path, broken_nodes.Breakage("opensearch", "create 2.19.4", (way_out, "2.19.4"), 0))
    install = f"apt-get -y --reinstall -o Dpkg::Options::=--force-confold install $engine={version}"
    node.run(f"systemctl is-active $engine; systemctl disable $engine; apt-get update; {install}")

    recover_without_failure(node)


@pytest.mark.parametrize(
    ("settings", "sub_state"),
    [("RestartSec=1h", "auto-restart"), ('ExecStartPre=+sh -c "mkdir /run/tried || exec sleep infinity"', "start-pre")],
    ids=["between_attempts", "during_attempt"],
)
def test_stopping_restart_loop_does_not_hide_its_cause(rack, tmp_path, settings, sub_state):
    node = ReplayNode(rack, tmp_path, broken_nodes.BACK)
    node.run(f"""
        mkdir /run/systemd/system/$engine.service.d
        printf '%s\\n' [Service] Restart=always '{settings}' >/run/systemd/system/$engine.service.d/loop.conf
        systemctl daemon-reload
        systemctl start $engine || true
        until systemctl show -p SubState $engine | grep {sub_state}; do sleep 0.1; done
        systemctl stop $engine
    """)

    assert [cause.kind for cause in node.diagnose().nodes[0].causes] == ["rejected_metadata"]

    node.run("rm -r /run/systemd/system/$engine.service.d")
    node.recover()
    node.run("systemctl stop $engine")
    assert not node.diagnose().nodes[0].node.log_cause
