"""Tests that a suite can run in parts, and never omits a test that has not passed on the current files."""

import os
import subprocess
import sys

import pytest

from tests.support.manual_tables import ROOT

pytestmark = [pytest.mark.slow, pytest.mark.needs("git")]

SUITE = """
import os, pytest

def log(name):
    with open("log", "a") as file:
        print(name, file=file)

@pytest.fixture
def cleanup():
    yield
    assert os.environ["FAULT"] != "teardown"

def test_first(cleanup):
    log("first")

def test_sweep(checkpoint):
    for step in range(checkpoint.load().get("next", 0), 2):
        log(step)
        checkpoint.save({"next": step + 1})
        if os.environ["FAULT"] == "kill":
            os.kill(os.getpid(), 9)
"""
ALL = ["first", "0", "1"]
PART = "--session-timeout=1e-6"


@pytest.fixture
def run_suite(tmp_path):
    """A function that runs the suite, and returns its exit code and the work that it did."""
    (tmp_path / "test_suite.py").write_text(SUITE)
    (tmp_path / ".gitignore").write_text("log\n__pycache__\n")
    commit = "git init -q && git add . && git -c user.name=a -c user.email=a@localhost commit -qm first"
    subprocess.run(commit, shell=True, cwd=tmp_path, check=True)

    def run(*options, fault=""):
        (tmp_path / "log").write_text("")
        plugins = ("--disable-plugin-autoload", "-psyrupy", "-ptimeout", "-pxdist", "-ptests.support.resume")
        command = [sys.executable, "-m", "pytest", *plugins, "--resume=suite", *options]
        code = subprocess.call(command, cwd=tmp_path, env=os.environ | {"PYTHONPATH": str(ROOT), "FAULT": fault})
        return code, (tmp_path / "log").read_text().split()

    return run


@pytest.mark.long
def test_parts_do_each_piece_of_work_once(run_suite, capfd):
    assert [run_suite(PART) for _ in ALL] == [(0, [work]) for work in ALL]
    assert "2 of 2" not in capfd.readouterr().out
    assert run_suite(PART) == (0, [])
    assert "2 of 2" in capfd.readouterr().out


def test_killed_run_continues_from_its_checkpoint(run_suite):
    assert run_suite(fault="kill") == (-9, ["first", "0"])
    assert run_suite() == (0, ["1"])


def test_failed_test_fails_its_part_and_is_repeated_last(run_suite):
    assert run_suite(PART, fault="teardown") == (1, ["first"])
    assert run_suite() == (0, ["0", "1", "first"])


@pytest.mark.long
def test_any_edit_repeats_all_tests(run_suite, tmp_path):
    assert [run_suite("-n1"), run_suite("-n1")] == [(0, ALL), (0, [])]
    for name in ("test_suite.py", "untracked.py"):
        (tmp_path / name).write_text(SUITE + "\n")
        assert run_suite() == (0, ALL)


def test_filter_that_selects_nothing_is_an_error(run_suite):
    assert run_suite("-k", "misspelled") == (pytest.ExitCode.NO_TESTS_COLLECTED, [])
