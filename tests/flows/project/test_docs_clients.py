"""Tests that the examples in docs/css.md run unmodified."""

import re
from collections.abc import Iterator
from pathlib import Path

import pytest
import structlog

from shardlift.emulator.testing import Emulator, emulator

ROOT = Path(__file__).parents[3]
TEXT = (ROOT / "docs" / "css.md").read_text("utf-8")


def extract_code_blocks(language: str) -> list[str]:
    return re.findall(rf"```{language}\n(.*?)```", TEXT, re.DOTALL)


@pytest.fixture
def css() -> Iterator[Emulator]:
    structlog.reset_defaults()  # after `capture_logs` in other tests, logs go to standard output
    with emulator(speed=5000) as running:
        yield running
    structlog.reset_defaults()


@pytest.mark.slow
@pytest.mark.parametrize("at", [0, 1])
def test_python_examples_upgrade_cluster(
    css: Emulator, at: int, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    for name in ("url", "project_id", "ak", "sk", "token", "cluster_id"):
        monkeypatch.setenv(f"CSS_{name.upper()}", getattr(css, name))
    exec(compile(extract_code_blocks("python")[at], "docs/css.md", "exec"), {})
    image, status, nodes = capsys.readouterr().out.split()
    assert image.startswith("3.")
    assert (status, len(nodes.split(","))) == ("SUCCESS", 3)


def test_emulator_docs_list_all_variables_used_in_examples() -> None:
    examples, _, printed = TEXT.partition("## Emulator")
    shown = set(re.findall(r"CSS_[A-Z]+(?:_ID)?", examples))
    assert shown == {"CSS_URL", "CSS_PROJECT_ID", "CSS_CLUSTER_ID", "CSS_AK", "CSS_SK", "CSS_TOKEN"}
    assert all(name in printed for name in shown)
