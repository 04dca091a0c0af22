"""Tests for the page list and the pages of `shardlift docs`."""

import re
from pathlib import Path

import pytest

from shardlift.manual import load_manual_pages

_README = Path(__file__).parents[3] / "README.md"


def list_operator_pages() -> list[str]:
    return [name for name in load_manual_pages() if "/" not in name]


def test_page_list_has_every_page_in_the_topics_of_the_readme(shardlift) -> None:
    table = _README.read_text("utf-8").partition("## Documentation")[2]
    expected = [
        (topic, re.findall(r"([\w-]+)\.md\)", links.lower()))
        for topic, links in re.findall(r"^\| (.+?) \| (\[.*) \|$", table, re.MULTILINE)
    ]
    *blocks, _hint = map(str.splitlines, shardlift("docs")[1].strip().split("\n\n"))
    listed = [(topic, [line.split()[0] for line in lines]) for topic, *lines in blocks]
    assert listed == expected, "update docs/contents.toml"
    assert sorted(name for _, names in listed for name in names) == list_operator_pages()


@pytest.mark.slow
def test_pages_show_no_markers(shardlift) -> None:
    for name in list_operator_pages():
        assert "<!--" not in shardlift("docs", name)[1], name
        assert "<!--" not in shardlift("docs", name, "--json")[1]["text"], name


@pytest.mark.parametrize(
    ("page", "place"), [("rehearsal", "hosts#rehearsal"), ("snapshots#backup-check", "backups#backup-check")]
)
def test_section_is_found_without_its_page(shardlift, page: str, place: str) -> None:
    assert shardlift("docs", page)[:2] == (0, shardlift("docs", place)[1])


def test_ambiguous_section_lists_its_pages(shardlift) -> None:
    code, _, error = shardlift("docs", "permissions")

    assert code == 4
    assert "backups#permissions, security#permissions" in error
