"""Tests that the `css_emulator` fixture works without a conftest.py, and isolates tests that share its server."""

import re
import subprocess
import sys
from pathlib import Path

PAGE = Path(__file__).parents[2] / "docs" / "css.md"
TESTS = """
import pytest

urls = []


@pytest.fixture
def zone_d(monkeypatch):
    monkeypatch.setenv("SHARDLIFT_ZONES", "zone-d")


@pytest.mark.parametrize("run", [1, 2])
def test_the_audit_log(css_emulator, run):
    css = css_emulator
    urls.append(css.url)
    css.call("POST", f"/api/v1/clusters/{css.cluster_id}/snapshots", {"name": "mine"})
    assert [one["action"] for one in css.call("GET", "/api/v1/audit")["records"]] == ["snapshot.create"]
    assert len(set(urls)) == 1, "they share a server"


def test_a_further_zone(zone_d, css_emulator):
    css = css_emulator
    css.call("POST", f"/api/v1/clusters/{css.cluster_id}/migrate/checks", {"source": "zone-a", "target": "zone-d"})
"""


def test_documented_examples_pass_and_fixture_isolates_tests(tmp_path: Path) -> None:
    """Both files share one pytest run, because startup takes most of the time. The manual's examples run first."""
    blocks = re.findall(r"```python\n(.*?)```", PAGE.read_text(), re.DOTALL)
    (tmp_path / "test_first.py").write_text("\n\n".join(block for block in blocks if "def test_" in block))
    (tmp_path / "test_order.py").write_text(TESTS)
    args = ("-q", "--strict-markers", "-p", "no:schemathesis", "-p", "no:cacheprovider")
    result = subprocess.run(
        [sys.executable, "-m", "pytest", *args], cwd=tmp_path, capture_output=True, text=True, check=False
    )
    assert result.returncode == 0, result.stdout
    assert "6 passed" in result.stdout
