"""Tests for what `upgrade` tells an operator before, during and after an upgrade, on a simulated cluster."""

import re
from pathlib import Path

import pytest

from tests.support.cli_process import start_cli_process
from tests.support.clusters.state_file import backdate_indices_on_disk
from tests.support.terminal import run_in_terminal

pytestmark = pytest.mark.slow

UPGRADE = ("upgrade", "books", "--to", "3.4.0")
_INTERNALS = re.compile(r"\b(hops?|paths?|routes?|groups?)\b", re.IGNORECASE)


def read_output(books, *words: str, code: int = 0, submit_only: bool = False) -> str:
    actual, out, err = books(*words, submit_only=submit_only)
    assert actual == code, out + err
    return " ".join((err + out).split())


@pytest.mark.long
def test_snapshot_is_named_when_it_is_complete_at_the_approval_and_at_the_end(books) -> None:
    before = read_output(books, *UPGRADE, "--canary", "--watch", "--until", "approval")
    (name,) = re.findall(r"Snapshot: (before-[\d-]+) was taken", before)
    assert before.count("Check: the cluster is ready") == 1
    assert f"The last usable snapshot, {name}, is " in before
    end = read_output(books, "task", "approve", "books", "--watch")
    later = read_output(books, "task", "show", "books")
    for text in (end, later):
        assert f"Restore the snapshot {name} from repository shardlift into a new cluster that runs 2.19.4" in text
    assert not _INTERNALS.findall(before + end + later)


@pytest.mark.long
def test_task_commands_are_enough_while_an_upgrade_is_pending(books, fast_home: Path) -> None:
    backdate_indices_on_disk(fast_home)
    outputs = [
        read_output(books, *UPGRADE, "--reindex", "--yes", submit_only=True),
        read_output(books, "task", "show", "books", code=4),
    ]
    outputs += [read_output(books, "status", "books"), read_output(books, *UPGRADE, code=5)]
    assert books("fault", "add", "books", "disk-full", "--node", "1")[0] == 0
    outputs += [blocked := read_output(books, "task", "watch", "books", code=1)]
    assert "shardlift task retry books" in blocked
    outputs += [read_output(books, "task", "abort", "books")]
    assert books("route", "show", "books", "--json")[1]["status"] == "ABORTED"

    assert books("fault", "clear", "books", "--all")[0] == 0
    outputs += [
        read_output(books, *UPGRADE, "--reindex", "--yes", submit_only=True),
        read_output(books, "task", "retry", "books", "--watch"),
    ]
    assert books("route", "show", "books", "--json")[1]["status"] == "SUCCESS"
    assert not _INTERNALS.findall(" ".join(outputs))


def test_json_reports_that_nothing_runs_the_approved_task(books) -> None:
    assert books(*UPGRADE, "--canary")[0] == 0
    task = books("task", "approve", "books", "--json")[1]
    assert (task["interrupted"], task["summary"]["state"]) == (True, "needs_operator")


def test_printed_command_rebuilds_old_indices_after_a_confirmation(books, fast_home: Path) -> None:
    backdate_indices_on_disk(fast_home)
    check = books("check", "books", "--to", "3.4.0", "--json")[1]
    assert "Fix 1 issue" in check["summary"]["sentence"]
    (command,) = {line for finding in check["findings"] for line in finding["commands"] if "--reindex" in line}
    assert command in read_output(books, *UPGRADE, code=3)

    for options in ((), ("--no-snapshot",)):
        refusal = read_output(books, *command.split()[1:], *options, code=3)
        assert ("5 old indices: index-" in refusal, "--yes" in refusal) == (True, True)
    assert books("task", "list", "books", "--json")[1]["tasks"] == []
    done = read_output(books, *command.split()[1:], "--yes")
    assert done.index("Snapshot: before-") < done.index("Rebuild: finished for index-") < done.index("was upgraded")
    before_rebuild, before_upgrade = re.findall(r"Snapshot: (before-[\d-]+) was taken", done)
    assert f"Restore the snapshot {before_upgrade} " in done
    assert f"before their rebuild, restore the snapshot {before_rebuild} " in done
    assert not _INTERNALS.findall(done)


def test_other_block_prevents_the_first_rebuild(books, fast_home: Path) -> None:
    backdate_indices_on_disk(fast_home)
    assert books("fault", "add", "books", "disk-full", "--node", "1")[0] == 0
    assert books(*UPGRADE, "--reindex", "--yes", "--watch")[0] == 3
    assert "rebuilt-" not in "".join(file.read_text() for file in (fast_home / "sim").glob("*.json"))


def test_reindex_without_old_indices_starts_a_plain_task(books) -> None:
    task = books(*UPGRADE, "--reindex", "--json")[1]
    assert (task["kind"], "route_id" in task) == ("UPGRADING", False)


@pytest.mark.parametrize(("others", "key", "code"), [((), "q", 3), ((), "\n", 0), (("maps",), "q", 3)])
def test_terminal_holds_if_there_is_no_snapshot(books, fast_home: Path, others, key: str, code: int) -> None:
    for name in others:
        assert books("cluster", "create", name, "--image", "2.19.4", "--driver", "sim", "--speed", "5000")[0] == 0
    with run_in_terminal([*UPGRADE, *others, "--no-snapshot", "--watch"], fast_home, columns=80, rows=100) as terminal:
        assert "No usable snapshot" in terminal.wait_for_screen("starts in 5[0-8] s")
        assert books("task", "list", "books", "--json")[1]["tasks"] == []
        terminal.send_keys(key)
        assert terminal.wait_for_exit() == code
        assert terminal.screen.count("books: No usable snapshot") == 1
    assert len(books("task", "list", "books", "--json")[1]["tasks"]) == (code == 0)


@pytest.mark.usefixtures("books")
def test_warning_for_information_is_shown_once_and_does_not_hold(fast_home: Path) -> None:
    with run_in_terminal([*UPGRADE, "--downtime", "--watch"], fast_home, rows=100) as terminal:
        assert terminal.wait_for_exit() == 0
        assert (terminal.screen.count("downtime_needed"), b"starts in" in terminal.received) == (1, False)
        assert terminal.screen.index("For information") < terminal.screen.index("Snapshot: ")


def test_patch_job_reports_its_script_and_reboot(books, tmp_path: Path) -> None:
    (script := tmp_path / "patch.sh").write_text("#!/bin/sh\n")
    log = read_output(books, "restart", "books", "--run", str(script), "--reboot", "--watch")
    assert (log.count(f"your script {script} succeeded"), log.count("The host rebooted")) == (3, 3)
    assert "simulated" in read_output(books, "task", "show", "books", "--verbose")


def test_hint_knows_that_another_command_runs_the_task(books) -> None:
    with start_cli_process(*UPGRADE, "--canary", "--watch") as command:
        command.wait_for_message("shardlift task approve")
        paused = read_output(books, "task", "pause", "books")
        resumed = read_output(books, "task", "resume", "books")
    assert "paused" in paused.lower()
    assert ("another command is running the task" in resumed, "runs the task itself" in resumed) == (True, False)


def test_waiver_does_not_change_the_preview_of_a_path(books) -> None:
    assert books("cluster", "create", "legacy", "--image", "1.3.20", "--driver", "sim", "--speed", "5000")[0] == 0
    plain, waived = (
        read_output(books, "upgrade", "legacy", "--to", "3.4.0", "--reindex", *options, code=3)
        for options in ((), ("--no-snapshot",))
    )
    for text in (plain, waived):
        assert all(part in text for part in ("Upgrade path: 2 hops", "Plan of hop 1", "Breaking changes"))
    assert "--no-snapshot --reindex --yes" in waived


def test_result_of_an_upgrade_with_a_snapshot_names_who_started_it(books) -> None:
    assert books(*UPGRADE, "--watch")[0] == 0
    detail = books("task", "show", "books", "--json")[1]["summary"]["detail"]
    assert ("started the upgrade" in detail, detail.startswith("Shardlift")) == (True, False)


@pytest.mark.long
def test_commands_for_a_waiting_path_lead_to_the_one_that_runs_it(books) -> None:
    assert books("cluster", "create", "legacy", "--image", "1.3.20", "--driver", "sim", "--speed", "5000")[0] == 0
    upgrade = ("upgrade", "legacy", "--to", "3.4.0")
    assert "index_compatible" in read_output(books, *upgrade, "--yes", "--watch", code=1)
    assert books("reindex", "legacy", "--for", "3.4.0", "--yes")[0] == 0
    resumed = read_output(books, "route", "resume", "legacy")
    assert "index_compatible" not in resumed
    checked, refused = read_output(books, "check", *upgrade[1:]), read_output(books, *upgrade, code=5)
    assert all("shardlift route watch legacy" in text for text in (resumed, checked, refused))
    assert "shardlift upgrade" not in checked
    assert "index-1 is now rebuilt-2-index-1" in read_output(books, "route", "watch", "legacy")


@pytest.mark.usefixtures("books")
def test_ctrl_c_in_the_hold_says_that_nothing_was_changed(fast_home: Path) -> None:
    with run_in_terminal([*UPGRADE, "--no-snapshot", "--watch"], fast_home, rows=100) as terminal:
        terminal.wait_for_screen("starts in 5[0-8] s")
        terminal.send_keys("\x03")
        assert terminal.wait_for_exit() == 130
        assert "canceled, and nothing was changed" in terminal.screen


@pytest.mark.usefixtures("books")
def test_countdown_starts_over_after_ctrl_z(fast_home: Path) -> None:
    with run_in_terminal([*UPGRADE, "--no-snapshot", "--watch"], fast_home, rows=100) as terminal:
        terminal.wait_for_screen("starts in 5[0-7] s")
        terminal.received = b""
        terminal.send_keys("\x1a")  # the kernel does not stop a process that has no shell, so it resumes immediately
        terminal.wait_for_screen("starts in (60|59) s")
        terminal.send_keys("\x03")
        assert terminal.wait_for_exit() == 130


@pytest.mark.usefixtures("books")
def test_warning_about_the_script_precedes_the_hold(fast_home: Path) -> None:
    words = [*UPGRADE, "--canary", "--host-command", "/bin/true", "--watch"]
    with run_in_terminal(words, fast_home, columns=200, rows=100) as terminal:
        assert "your script must implement the fetch and reject actions" in terminal.wait_for_screen("starts in")
