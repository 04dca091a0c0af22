"""Tests that each view of a manual upgrade shows the whole script, with one command on each line."""

import re
import shlex

from tests.support.cli_process import run_cli_command
from tests.support.engine.secured import UPGRADE_ACCOUNT
from tests.support.real_hosts.fake_cluster import TARGET, create_fake_cluster
from tests.support.real_hosts.upgrades import export_credentials, fetch_node_versions
from tests.support.terminal import run_in_terminal

SCRIPT = r"(?s)sudo bash -ec '\n.*?\n *'(?=\n|$)"
UPGRADE = ("upgrade", "books", "--to", TARGET, "--no-canary", "--no-snapshot")


def list_script_words(screen):
    print(screen)
    assert not re.search("bash -ec '.", screen)
    return shlex.split(re.search(SCRIPT, screen)[0])[-1].replace("\\\n", "").replace("# ", "").split()


def test_views_show_same_script_which_upgrades_node(rack, tmp_path, fast_home, monkeypatch):
    books = create_fake_cluster(rack, tmp_path)
    export_credentials(books, monkeypatch)
    run_cli_command(
        fast_home, "cluster", "adopt", "books", books.url, "--user", UPGRADE_ACCOUNT[0], "--ca", str(books.ca)
    )
    expected = list_script_words(run_cli_command(fast_home, *UPGRADE, "--commands"))

    with run_in_terminal((*UPGRADE, "--by-hand", "--yes", "--watch"), fast_home) as session:  # ends with SIGKILL
        screen = session.wait_for_screen(SCRIPT + r".*run this command on h\d")
        assert list_script_words(screen) == expected
        for view in (("status", "books"), ("task", "show", "books", "--verbose")):
            assert list_script_words(run_cli_command(fast_home, *view)) == expected
    with run_in_terminal(("task", "watch", "books"), fast_home, env={"TERM": "dumb"}) as session:
        assert list_script_words(session.wait_for_screen(SCRIPT)) == expected
        rack.run(re.search(r"run this command on (h\d)", screen)[1], re.search(SCRIPT, screen)[0])
        session.wait_for_screen("done, 1 of 3")
    assert fetch_node_versions(books).count(TARGET) == 1
