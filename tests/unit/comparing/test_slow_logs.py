"""Slow logs are streamed and sampled. Real engines wrote those in tests/data, for `slow_logs.SEARCHES`."""

from __future__ import annotations

import gzip
import tracemalloc
from pathlib import Path

import pytest
from hypothesis import given, seed
from hypothesis import strategies as st

from shardlift.cli.options.query_file import read_query_file
from shardlift.comparing.own import repeatable
from shardlift.comparing.reading.entries import Skip
from shardlift.comparing.reading.query_file import QueryFile
from shardlift.comparing.reading.sampling import LogSampler
from shardlift.errors import UsageError
from tests.hosts.slow_logs import INDEX, QUOTED
from tests.unit.cli.test_query_files import NOW

LOGS = {one.stem: one.read_text("utf-8") for one in sorted((Path(__file__).parents[2] / "data/slow_logs").iterdir())}
ENTRIES = [line for text in LOGS.values() for line in text.splitlines()]


@pytest.mark.parametrize("release", LOGS)
def test_each_layout_of_each_engine_is_read(release: str) -> None:
    file, has_text_layout = QueryFile.of(LOGS[release]), release != "elasticsearch-8.19.0"
    match, pages, _, terms = bodies = [repeatable(one, NOW).body for one in file.queries[:4]]
    assert (match["query"]["match"]["title"]["query"], pages["query"]["range"]["pages"]["gte"]) == (QUOTED, 2)
    assert (len(terms["query"]["terms"]["pages"]), {one.indices for one in file.queries}) == (1500, {(INDEX,)})
    assert [repeatable(one, NOW).body for one in file.queries[4:]] == bodies[:3] * has_text_layout
    assert file.skipped == [(8, Skip.TRUNCATED)] * has_text_layout


@seed(68)
@given(st.lists(st.tuples(st.sampled_from([*ENTRIES, "GET a/_count"]), st.none() | st.integers(120, 900)), max_size=25))
def test_every_line_is_used_or_counted_under_its_own_number(cuts: list[tuple[str, int | None]]) -> None:
    lines, sampler = [entry[:length] for entry, length in cuts], LogSampler()
    for line in lines:
        sampler.add(line)
    file = QueryFile.of("\n".join(sampler.kept), sampler.gaps)
    skipped = {int(line): one.reason for one in sampler.skipped for line in one.names}
    assert sorted([*skipped, *(one.line for one in file.queries)]) == [*range(1, len(lines) + 1)]
    assert all(QueryFile.of(lines[one.line - 1]).queries[0].body == one.body for one in file.queries)
    for number, reason in skipped.items():
        assert reason is (Skip.SAME_SHAPE if QueryFile.of(lines[number - 1]).queries else Skip.TRUNCATED)
        assert not lines[number - 1].startswith("GET"), "only log lines are sampled"


def test_memory_does_not_grow_with_the_log(tmp_path: Path) -> None:
    def peak_bytes(count: int) -> int:
        (file := tmp_path / "log").write_text("\n".join(ENTRIES[1].replace("pages", f"f{x}") for x in range(count)))
        tracemalloc.start()
        try:
            (skipped,) = read_query_file(file)["sampling"]["skipped"]
            assert (skipped["reason"], skipped["count"]) == (Skip.SAMPLE_FULL, count - 1000)
            return tracemalloc.get_traced_memory()[1]
        finally:
            tracemalloc.stop()

    assert peak_bytes(4000) < 1.2 * peak_bytes(1100)


@pytest.mark.parametrize("pack", [bytes, gzip.compress])
@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16", "cp1252"])
def test_encoding_and_compression_do_not_matter(tmp_path: Path, encoding: str, pack) -> None:
    (file := tmp_path / "log").write_bytes(pack("\r\n".join(ENTRIES[:2]).encode(encoding)))
    assert read_query_file(file) == {"queries": "\n".join(ENTRIES[:2])}


@pytest.mark.parametrize(
    ("content", "problem"),
    [(gzip.compress(b"GET _count")[:-9], "corrupt gzip"), (b"GET _count\n" * 70_000, "more than 700")],
    ids=["damaged", "large"],
)
def test_a_file_is_never_used_in_part(tmp_path: Path, content: bytes, problem: str) -> None:
    (file := tmp_path / "queries").write_bytes(content)
    with pytest.raises(UsageError, match=problem):
        read_query_file(file)
