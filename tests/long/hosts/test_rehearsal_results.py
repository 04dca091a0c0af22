"""Tests that a rehearsal passes only if the real node will start, and that any other result shows its cause."""

from pathlib import Path

from tests.support.real_hosts.early_elasticsearch_7 import HOST, JAVA_11, adopt_early_node, fetch_version, send_request
from tests.support.real_hosts.operators import start_operator_session
from tests.support.real_hosts.rack import Rack
from tests.support.real_hosts.small_cluster import open_small_cluster
from tests.support.real_hosts.upgrades import UPGRADE_TIMEOUT_S, fetch_start_times
from tests.support.terminal import TerminalSession, find_overlong_lines, run_in_terminal

_RESTART = ("restart", "books", "--downtime", "--watch")
_UPGRADE = ("upgrade", "books", "--downtime", "--yes", "--watch")
_KEYSTORE = "/etc/opensearch/opensearch.keystore"
_OPTIONS = "/etc/opensearch/jvm.options.d/private.options"
_CMS = "-XX:+UseConcMarkSweepGC"
_CMS_FILE = "/etc/elasticsearch/jvm.options.d/cms.options"
_USE_CMS = f"""
echo JAVA_HOME={JAVA_11} | sudo tee -a /etc/default/elasticsearch
echo {_CMS} | sudo tee -a /etc/elasticsearch/jvm.options {_CMS_FILE}
"""


def read_screen(terminal: TerminalSession, until: str = "") -> str:
    """Wait for this text or for the end of the command, and return the screen as one line."""
    while not (until and until in terminal.screen) and terminal.read(UPGRADE_TIMEOUT_S):
        pass
    print(terminal.screen)
    assert find_overlong_lines(terminal.screen, 80) == []
    return " ".join(terminal.screen.split())


def test_unreadable_file_blocks_restart_only_if_the_engine_opens_it(rack: Rack, fast_home: Path, monkeypatch) -> None:
    books = open_small_cluster(rack, "opensearch", 1)
    started = fetch_start_times(books)
    with start_operator_session(books, fast_home, monkeypatch) as operator:
        rack.run(HOST, f"sudo chown root: {_KEYSTORE} && sudo chmod 660 {_KEYSTORE}")
        printed = operator.run(*_RESTART, code=3)
        assert f"AccessDeniedException: {_KEYSTORE}" in printed
        assert "Rehearsal: passed" not in printed

        rack.run(HOST, f"sudo chown opensearch: {_KEYSTORE} && sudo install -m 600 /dev/null {_OPTIONS}")
        with run_in_terminal(_RESTART, fast_home, rows=200) as terminal:
            assert f"AccessDeniedException: {_OPTIONS}" in read_screen(terminal)
            assert terminal.wait_for_exit() == 3
        assert fetch_start_times(books) == started

        rack.run(HOST, f"sudo mv {_OPTIONS} /etc/opensearch/opensearch.yml.before-the-edit")
        assert "Rehearsal: passed on 1 node" in operator.run(*_RESTART)
    assert fetch_start_times(books) != started


def test_terminal_holds_for_a_failure_that_a_script_may_fix(
    rack: Rack, fast_home: Path, tmp_path: Path, monkeypatch
) -> None:
    books = open_small_cluster(rack, "opensearch", 1)
    script = tmp_path / "repair.sh"
    script.write_text(f"#!/bin/sh\nsudo chown opensearch: {_KEYSTORE}\n")
    with start_operator_session(books, fast_home, monkeypatch) as operator:
        rack.run(HOST, f"sudo chown root: {_KEYSTORE}")
        with run_in_terminal([*_RESTART, "--run", str(script)], fast_home, rows=200) as terminal:
            held = read_screen(terminal, until="The restart starts in")
            assert "AccessDeniedException" in held
            assert "✓" not in held
            terminal.wait_for_screen("starts in 5[0-8] s")
            terminal.send_keys("\n")
            assert "✗ Rehearsal: failed on h1 (" in read_screen(terminal)
            assert terminal.wait_for_exit() == 0
        assert "AccessDeniedException" in operator.run("task", "show", "books")


def test_invalid_index_setting_blocks_restart_but_not_the_upgrade_that_repairs_it(
    rack: Rack, fast_home: Path, monkeypatch
) -> None:
    with adopt_early_node(rack, fast_home, monkeypatch) as operator:
        send_request("PUT", "/legacy", {"settings": {"number_of_replicas": 0}})
        send_request("PUT", "/legacy/_settings", {"index.mapper.dynamic": True})
        pid = rack.run(HOST, "systemctl show -p MainPID elasticsearch")
        printed = operator.run(*_RESTART, code=3)
        assert "index.mapper.dynamic was removed" in printed
        assert "Rehearsal: passed" not in printed
        assert rack.run(HOST, "systemctl show -p MainPID elasticsearch") == pid

        assert "Rehearsal: passed on 1 node" in operator.run(*_UPGRADE, "--to", "elasticsearch:7.17.29")
    assert fetch_version() == "7.17.29"


def test_each_hop_is_judged_with_its_own_jvm_and_a_failure_shows_its_cause(
    rack: Rack, fast_home: Path, monkeypatch
) -> None:
    """Elasticsearch 7 runs on the Java 11 in JAVA_HOME. Elasticsearch 8 ignores it, and its own Java has no CMS."""
    with adopt_early_node(rack, fast_home, monkeypatch, _USE_CMS) as operator:
        operator.run(*_UPGRADE, "--to", "elasticsearch:8.19.0", "--via", "elasticsearch:7.17.29", code=1)
        assert _CMS in rack.run(HOST, "sudo cat /etc/elasticsearch/jvm.options").splitlines()

        operator.run("task", "finalize", "books")
        with run_in_terminal(["route", "watch", "books"], fast_home, rows=200) as terminal:
            screen = read_screen(terminal)
        assert "Unrecognized VM option 'UseConcMarkSweepGC'" in screen  # Shardlift does not edit jvm.options.d
        assert "✓ Rehearsal" not in screen

        rack.run(HOST, f"sudo rm {_CMS_FILE}")
        assert "Rehearsal: passed on 1 node" in operator.run("route", "watch", "books")
        assert _CMS not in rack.run(HOST, "sudo cat /etc/elasticsearch/jvm.options").splitlines()
        assert JAVA_11 not in operator.run("cluster", "inspect", "books")
    assert fetch_version() == "8.19.0"
