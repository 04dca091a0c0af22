"""Tests for setting and changing a task's policy from the CLI."""

import pytest

pytestmark = pytest.mark.slow

NIGHTS = "mon-fri 01:00-05:00 Europe/Berlin"


@pytest.fixture
def books(books):
    return lambda *arguments: books(*arguments, "--json", submit_only=True)


def test_task_policy_can_be_set_and_changed(books) -> None:
    code, task, _ = books(
        "upgrade", "books", "--to", "3.4.0", "--canary", "--gate", "search_latency_ms=50",
        "--gate", "on_breach=pause", "--window", NIGHTS, "--window", "sat,sun 00:00-24:00",
    )  # fmt: skip
    assert code == 0
    defaults = {"by_hand": False, "host_command": [], "script": "", "reboot": False, "downtime": False}
    assert task["policy"] == defaults | {
        "canary": True,
        "gates": {"search_latency_ms": 50, "on_breach": "pause", "wait_timeout_s": 600},
        "windows": ["mon,tue,wed,thu,fri 01:00-05:00 Europe/Berlin", "sat,sun 00:00-24:00 UTC"],
    }

    def change_policy(*args: str) -> tuple[int, dict]:
        return books("task", "policy", task["task_id"], *args)[:2]

    code, changed = change_policy("--gate", "heap_percent=80%", "--gate", "on_breach=Pause", "--window", NIGHTS)
    assert (code, changed["policy"]) == (
        0,
        defaults
        | {
            "canary": True,
            "gates": {"heap_percent": 80, "on_breach": "pause", "wait_timeout_s": 600},
            "windows": ["mon,tue,wed,thu,fri 01:00-05:00 Europe/Berlin"],
        },
    )
    for args in (
        (),
        ("--gate", "heap_percent=80", "--no-gates"),
        ("--window", NIGHTS, "--no-windows"),
        ("--gate", "x"),
        ("--gate", "rejections=1", "--gate", "rejections=2"),
    ):
        code, out = change_policy(*args)
        assert (code, out["error"]) == (2, "usage")
        assert out["remedy"]
    assert books("task", "show", task["task_id"])[1]["policy"] == changed["policy"]
    code, changed = change_policy("--no-gates", "--no-windows", "--no-canary")
    assert (code, changed["policy"]) == (0, defaults | {"canary": False, "gates": None, "windows": []})


def test_invalid_gates_and_windows_are_rejected(books) -> None:
    for option, value in (("--gate", "load=1"), ("--gate", "heap_percent=200"), ("--window", "never")):
        code, out, err = books("upgrade", "books", "--to", "opensearch:3.4.0", option, value)
        assert (code, out["error"]) == (2, "usage")
        assert value.partition("=")[0] in out["message"] + str(out["value"])
        assert out["remedy"]
        assert "remedy" in err
    assert books("task", "list", "books")[1]["total"] == 0
