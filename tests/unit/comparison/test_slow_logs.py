"""Tests for streaming and sampling slow logs.

The logs in tests/data were written by real engines running `slow_logs.SEARCHES`.
"""

import bz2
import gzip
import json
import lzma
import os
import tracemalloc
from compression import zstd
from pathlib import Path

import pytest
from hypothesis import given, seed
from hypothesis import strategies as st

from shardlift.cli.options.query_file import read_query_file
from shardlift.comparison.application_queries import make_query_repeatable
from shardlift.comparison.parsers.entries import FILE_BYTES_MAX, HARMLESS, Skip
from shardlift.comparison.parsers.query_file import QueryFile
from shardlift.comparison.parsers.sampling import LogSampler
from shardlift.errors import UsageError
from tests.support.comparisons import NOW
from tests.support.real_hosts.slow_logs import INDEX, QUOTED

LOGS = {path.stem: path.read_text("utf-8") for path in sorted((Path(__file__).parents[2] / "data/slow_logs").iterdir())}
ENTRIES = [line for text in LOGS.values() for line in text.splitlines()]


@pytest.mark.parametrize("release", LOGS)
def test_slow_log_formats_of_all_engines_are_parsed(release: str) -> None:
    file, has_text_layout = QueryFile.from_text(LOGS[release]), release != "elasticsearch-8.19.0"
    match, pages, _, terms = bodies = [make_query_repeatable(query, NOW).body for query in file.queries[:4]]
    assert (match["query"]["match"]["title"]["query"], pages["query"]["range"]["pages"]["gte"]) == (QUOTED, 2)
    assert (len(terms["query"]["terms"]["pages"]), {query.indices for query in file.queries}) == (1500, {(INDEX,)})
    assert [make_query_repeatable(query, NOW).body for query in file.queries[4:]] == bodies[:3] * has_text_layout
    assert file.skipped == [(8, Skip.TRUNCATED)] * has_text_layout


def format_like_jq(line: str, **options) -> str:
    return json.dumps(json.loads(line), **options) if line.startswith("{") else line


def embed_source(line: str) -> str:
    """Convert the entry's `source` field from a string to an object, as Elasticsearch 7.1 writes it."""
    entry = json.loads(line) if line.startswith("{") else {}
    return json.dumps({**entry, "source": json.loads(entry["source"])}) if "source" in entry else line


COLLECTORS = {
    "docker compose logs": "es01-1  | {}".format,
    "docker logs -t": "2026-01-05T02:00:00.123456789Z {}".format,
    "grep": "h1/books_index_search_slowlog.json:17:{}".format,
    "journalctl": "Jan 05 02:00:00 h1 opensearch[812]: {}".format,
    "Docker's log file": lambda line: json.dumps({"log": f"{line}\n", "stream": "stdout"}, separators=(",", ":")),
    "jq .": lambda line: format_like_jq(line, indent=2),
    "jq -cS": lambda line: format_like_jq(line, sort_keys=True, separators=(",", ":")),
    "source as an object": embed_source,
}
# The engine logs this when the slow log is enabled. It mentions the slow log but is not a slow log entry.
UPDATE = "[journal] updating [index.search.slowlog.threshold.query.trace] from [-1] to [0ms]"
SERVER_LINES = (
    json.dumps({"type": "server", "timestamp": "2026-01-05T02:00:00,000Z", "level": "INFO", "message": UPDATE}),
    f"[2026-01-05T02:00:00,000][INFO ][o.o.c.s.IndexScopedSettings] [h1] {UPDATE}",
)


def read_sample(file: Path, lines: list[str]) -> tuple[QueryFile, dict[Skip, int]]:
    """Sample the lines. Return the query file that the server parses and the CLI's dropped entry counts by reason."""
    file.write_text("\n".join(lines), "utf-8")
    fields = read_query_file(file)
    sampling = fields.get("sampling", {"gaps": [], "skipped": []})
    dropped = {entry["reason"]: entry["count"] for entry in sampling["skipped"]}
    return QueryFile.from_text(fields["queries"], dict(sampling["gaps"])), dropped


@pytest.mark.parametrize("collector", COLLECTORS)
def test_log_collector_format_does_not_change_queries(collector: str, tmp_path: Path) -> None:
    def summarize_file(file: QueryFile) -> list[object]:
        return [(query.indices, query.body) for query in file.queries] + [reason for _, reason in file.skipped]

    lines = [*map(COLLECTORS[collector], ENTRIES)]
    assert summarize_file(QueryFile.from_text("\n".join(lines))) == summarize_file(
        QueryFile.from_text("\n".join(ENTRIES))
    )
    (sample, dropped), (plain, plain_dropped) = (read_sample(tmp_path / "log", entries) for entries in (lines, ENTRIES))
    assert (summarize_file(sample), dropped) == (summarize_file(plain), plain_dropped)


@pytest.mark.parametrize("collector", ["docker compose logs", "docker logs -t", "Docker's log file", "jq ."])
def test_large_log_with_server_entries_is_sampled(collector: str, tmp_path: Path) -> None:
    padded = json.dumps({**json.loads(ENTRIES[0]), "id": "x" * (FILE_BYTES_MAX // 10)})
    lines = [*map(COLLECTORS[collector], [*SERVER_LINES, *[padded] * 20])]
    file, dropped = read_sample(tmp_path / "log", [*lines, "GET a/_count"])
    first, last = (sum(entry.count("\n") + 1 for entry in lines[:count]) + 1 for count in (2, len(lines)))
    assert ([query.line for query in file.queries], file.skipped) == ([first, last], [])
    assert dropped == {Skip.OTHER_LOG: 2, Skip.SAME_SHAPE: 19}


@pytest.mark.parametrize(
    "record",
    [
        {"events": [{"message": ENTRIES[0]}]},
        {"log": ENTRIES[0][:600], "stream": "stdout"},
        {key: value for key, value in json.loads(ENTRIES[0]).items() if key != "source"},
        {key: value for key, value in json.loads(ENTRIES[0]).items() if key != "search_type"},
    ],
    ids=["unknown wrapper", "split by Docker", "no source", "no search type"],
)
def test_unparsable_entry_fails_ci_gate(record: object) -> None:
    ((_, reason),) = QueryFile.from_text(json.dumps(record)).skipped
    assert reason not in HARMLESS


def test_document_resembling_log_entry_does_not_hide_next_search(tmp_path: Path) -> None:
    file, _ = read_sample(tmp_path / "log", ["POST logs/_doc", SERVER_LINES[0], '{"index": "shop", "size": 1}'])
    assert [query.indices for query in file.queries] == [("shop",)]


@pytest.mark.slow
@seed(68)
@given(st.lists(st.tuples(st.sampled_from([*ENTRIES, "GET a/_count"]), st.none() | st.integers(120, 900)), max_size=25))
def test_sampler_accounts_for_every_line_and_keeps_line_numbers(cuts: list[tuple[str, int | None]]) -> None:
    lines, sampler = [entry[:length] for entry, length in cuts], LogSampler()
    for line in lines:
        sampler.add(line)
    file = QueryFile.from_text("\n".join(sampler.sampled_lines), sampler.gaps)
    skipped = {int(line): omission.reason for omission in sampler.omissions for line in omission.names}
    assert sorted([*skipped, *(query.line for query in file.queries)]) == [*range(1, len(lines) + 1)]
    assert all(QueryFile.from_text(lines[query.line - 1]).queries[0].body == query.body for query in file.queries)
    for number, reason in skipped.items():
        assert reason is (Skip.SAME_SHAPE if QueryFile.from_text(lines[number - 1]).queries else Skip.TRUNCATED)
        assert not lines[number - 1].startswith("GET"), "only log lines are sampled"


@pytest.mark.long
@pytest.mark.slow
def test_memory_use_does_not_grow_with_log_size(tmp_path: Path) -> None:
    def measure_peak_bytes(count: int) -> int:
        (file := tmp_path / "log").write_text("\n".join(ENTRIES[1].replace("pages", f"f{x}") for x in range(count)))
        tracemalloc.start()
        try:
            (skipped,) = read_query_file(file)["sampling"]["skipped"]
            assert (skipped["reason"], skipped["count"]) == (Skip.SAMPLE_FULL, count - 1000)
            return tracemalloc.get_traced_memory()[1]
        finally:
            tracemalloc.stop()

    assert measure_peak_bytes(4000) < 1.2 * measure_peak_bytes(1100)


@pytest.mark.parametrize("pack", [bytes, gzip.compress, bz2.compress, lzma.compress, zstd.compress])
@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig"])
def test_compressed_file_with_crlf_is_read(tmp_path: Path, encoding: str, pack) -> None:
    (file := tmp_path / "log").write_bytes(pack("\r\n".join(ENTRIES[:2]).encode(encoding)))
    assert read_query_file(file) == {"queries": "\n".join(ENTRIES[:2])}


def test_compressed_pipe_is_read() -> None:
    reader, writer = os.pipe()
    os.write(writer, gzip.compress(b"GET _count\n"))
    os.close(writer)
    with os.fdopen(reader):
        assert read_query_file(Path(f"/dev/fd/{reader}")) == {"queries": "GET _count"}


def test_zeros_from_log_rotation_are_ignored(tmp_path: Path) -> None:
    (file := tmp_path / "log").write_bytes(bytes(100) + ENTRIES[0].encode())
    assert read_query_file(file) == {"queries": ENTRIES[0]}


@pytest.mark.parametrize(
    ("content", "problem"),
    [
        pytest.param(gzip.compress(b"GET _count")[:-9], "decompression failed", id="damaged"),
        pytest.param(bytes(5 << 20), "line 1 has a NUL byte", id="zeros"),
        pytest.param(b"GET _count\n" * 70_000, "more than 700", id="large"),
        pytest.param("GET _count\nGET _count?q=Größe".encode("cp1252"), "line 2 is not UTF-8", id="cp1252"),
        *(
            pytest.param("GET _count".encode(encoding), "line 1 has a NUL byte, as in a UTF-16", id=encoding)
            for encoding in ("utf-16", "utf-16-le", "utf-16-be", "utf-32")
        ),
    ],
)
def test_unreadable_or_oversized_file_is_rejected(tmp_path: Path, content: bytes, problem: str) -> None:
    (file := tmp_path / "queries").write_bytes(content)
    with pytest.raises(UsageError, match=problem):
        read_query_file(file)
