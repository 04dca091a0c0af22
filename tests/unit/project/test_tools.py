"""Tests that the `make check` tools report forbidden text and files."""

from tests.support.tool_loader import load_tool


def test_check_tree_reports_registry_hosts_and_large_files(tmp_path, monkeypatch):
    tool = load_tool("check_tree", monkeypatch)
    host = "py" + "pi.org"
    (tmp_path / "named.txt").write_text(f"see https://{host}/simple")
    (tmp_path / "heavy.bin").write_bytes(b"0" * (tool.SIZE_MAX_BYTES + 1))
    (tmp_path / "fine.txt").write_text("nothing of the kind")
    problems = tool.find_problems(tmp_path, tool.list_tracked_files(tmp_path))
    assert len(problems) == 2
    assert any("named.txt" in line and host in line for line in problems)
    assert any("heavy.bin" in line for line in problems)
