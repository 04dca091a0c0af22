"""Tests that the undo command printed after a failed restore selects exactly the indices in the safety snapshot."""

import pytest

from shardlift.cli.display.restores import print_restore_result
from shardlift.model.restore import IndexRestore
from shardlift.summary.restore_summary import summarize_restore

_UNDO = "shardlift snapshot restore shop safety --replace"


@pytest.mark.parametrize(
    ("replaced", "unsaved", "commands"),
    [
        (["a", "b"], [], [_UNDO]),
        (["a", "b"], ["b"], [f"{_UNDO} --indices a"]),
        ([".kibana_1", "a"], [], [f"{_UNDO} --indices .kibana_1,a"]),
        (["a"], ["a"], []),
    ],
)
def test_restore_undo_command_selects_only_indices_in_safety_snapshot(
    replaced: list[str], unsaved: list[str], commands: list[str], capsys: pytest.CaptureFixture[str]
) -> None:
    restore = {"cluster": "shop", "snapshot": "nightly", "total_bytes": None, "left_out": [], "aliases": False}
    restore |= {"indices": {name: name for name in replaced}, "replaced": replaced, "unsaved": unsaved}
    restore |= {
        "global_state": False,
        "feature_states": [],
        "created": [],
        "overwritten": [],
        "missing": [],
        "not_needed": [],
    }
    restore |= {"is_compared": False}
    failed = [IndexRestore(name, "nightly", shards=1, left=1, failed=1) for name in replaced]
    print_restore_result(restore | {"safety_snapshot": "safety"}, summarize_restore("nightly", "shop", failed))
    assert [line.strip() for line in capsys.readouterr().out.splitlines() if "--replace" in line] == commands
