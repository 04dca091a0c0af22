"""Test that a sampled comparison prints a command, and that this command finds what the sample hides."""

import json
import os
import random
import shlex
import subprocess
import sys
from datetime import date, timedelta
from pathlib import Path

import pytest

from shardlift.engine.roles import build_role, get_restore_role
from shardlift.model import EngineKind
from tests.support.real_hosts import shop
from tests.support.real_hosts.books import BooksCluster
from tests.support.real_hosts.operators import start_operator_session
from tests.support.real_hosts.rack import Rack
from tests.support.real_hosts.small_cluster import open_small_cluster
from tests.support.real_hosts.upgrades import UPGRADE_TIMEOUT_S

# On OpenSearch 3.4.0, this fails if a large segment has documents after the last bucket (OpenSearch issue 22342).
HISTOGRAM = {
    "size": 0,
    "query": {"range": {"day": {"lt": "2022-08-01"}}},
    "aggs": {
        "months": {
            "date_histogram": {"field": "day", "calendar_interval": "month"},
            "aggs": {"tags": {"terms": {"field": "tag"}}},
        }
    },
}


def create_orders(books: BooksCluster) -> None:
    """Create an index with 50,000 documents in one segment, and an empty snapshot repository."""
    rng = random.Random(1)
    days = (date(2020, 1, 1) + timedelta(rng.randrange(1800)) for _ in range(50_000))
    shop.create_index(books, "orders", {"day": {"type": "date"}, "tag": {"type": "keyword"}}, number_of_shards=1)
    shop.index_documents(books, "orders", [{"day": str(day), "tag": rng.choice("abc")} for day in days])
    books.request("POST", "/orders/_forcemerge?max_num_segments=1").raise_for_status()
    books.request("PUT", "/_snapshot/shelf", {"type": "fs", "settings": {"location": "shelf"}}).raise_for_status()


def run_in_shell(home: Path, line: str, code: int) -> str:
    """Run a command line as an operator would paste it, and return its output."""
    script = f'shardlift() {{ {shlex.quote(sys.executable)} -m shardlift "$@"; }}; exec 2>&1; {line}'
    result = subprocess.run(
        ["bash", "-c", script],
        env={**os.environ, "SHARDLIFT_HOME": str(home)},
        capture_output=True,
        text=True,
        timeout=UPGRADE_TIMEOUT_S,
        check=False,
    )
    print("$", line, "\n" + result.stdout)
    assert result.returncode == code
    return result.stdout


def test_printed_command_finds_failure_that_sample_hides(
    rack: Rack, tmp_path: Path, fast_home: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    role = build_role(EngineKind.OPENSEARCH, upgrades=True, samples=True)
    restore = get_restore_role(EngineKind.OPENSEARCH)
    books = open_small_cluster(rack, "opensearch", 1, {key: role[key] + restore[key] for key in role})
    create_orders(books)
    (file := tmp_path / "my queries.txt").write_text(f"GET orders/_search\n{json.dumps(HISTOGRAM)}\n")
    with start_operator_session(books, fast_home, monkeypatch) as operator:
        first = f"shardlift compare books --to 3.4 --queries '{file}' --fail-on application"
        sampled = run_in_shell(fast_home, first, code=0)
        assert "(20,000 of 50,000 documents)" in sampled
        assert "other work" not in sampled

        (printed,) = (line for line in sampled.splitlines() if line.lstrip().startswith("shardlift "))
        restored = run_in_shell(fast_home, printed, code=3)
        assert "(50,000 of 50,000 documents)" in restored
        assert "array_index_out_of_bounds" in restored
        assert "snapshot create" not in restored

        options = ("books", "--to", "3.4.0", "--downtime")
        assert "[comparison_passed]" in operator.run("check", *options, code=3)
        operator.run("upgrade", *options, "--ignore-rule", "comparison_passed", "--no-rehearse", "--watch")
    assert books.request("POST", "/orders/_search", HISTOGRAM).status_code == 500
