"""Tests that `restart` holds for a warning only if an operator is at a terminal."""

from pathlib import Path

import pytest

from tests.support.terminal import find_overlong_lines, run_in_terminal

pytestmark = pytest.mark.slow

_RESTART = ("restart", "books", "--node", "books-ess-esn-1-1", "--watch")


@pytest.fixture
def dead_node(books) -> None:
    """Stop the node, which causes a warning."""
    assert books("fault", "add", "books", "dies", "--node", "1")[0] == 0


@pytest.mark.usefixtures("dead_node")
@pytest.mark.parametrize(("key", "code", "tasks"), [("q", 3, 0), ("\n", 0, 1)])
def test_terminal_holds_for_a_warning(books, fast_home: Path, key: str, code: int, tasks: int) -> None:
    with run_in_terminal(_RESTART, fast_home, rows=100) as terminal:
        screen = terminal.wait_for_screen("The restart starts in 5[0-8] s")
        assert "nodes_present" in screen
        assert find_overlong_lines(screen, 80) == []
        terminal.send_keys(key)
        assert terminal.wait_for_exit() == code
    assert len(books("task", "list", "books", "--json")[1]["tasks"]) == tasks


@pytest.mark.usefixtures("dead_node")
@pytest.mark.parametrize("option", ["--yes", "--json"])
def test_option_skips_the_hold_but_not_the_warning(fast_home: Path, option: str) -> None:
    with run_in_terminal([*_RESTART, option], fast_home, rows=100) as terminal:
        assert terminal.wait_for_exit() == 0
        assert b"starts in" not in terminal.received
        assert b"nodes_present" in terminal.received


@pytest.mark.usefixtures("dead_node")
def test_script_gets_the_warning_without_a_hold(books) -> None:
    code, _, err = books(*_RESTART)
    assert code == 0
    assert "nodes_present" in err
    assert "starts in" not in err


@pytest.mark.usefixtures("books")
def test_warning_for_information_is_shown_once_and_does_not_hold(fast_home: Path) -> None:
    with run_in_terminal(["restart", "books", "--downtime", "--watch"], fast_home, rows=100) as terminal:
        assert terminal.wait_for_exit() == 0
        assert terminal.screen.count("downtime_needed") == 1
        assert b"starts in" not in terminal.received
