"""Helpers that record search slow logs on a real node, as described in the manual."""

import gzip
import time
from contextlib import suppress
from pathlib import Path

import httpx

from tests.support.real_hosts.books import BooksCluster

INDEX = "journal"
QUOTED = 'say "grün" \\ ], id[x]'
SEARCHES = [
    {"query": {"match": {"title": QUOTED}}},
    {"query": {"range": {"pages": {"gte": 2}}}, "sort": [{"pages": "desc"}]},
    {"size": 0, "aggs": {"months": {"date_histogram": {"field": "day", "calendar_interval": "month"}}}},
    {"query": {"terms": {"pages": list(range(100_000, 101_500))}}},  # longer than the limit of the text layout
]
_THRESHOLD = "index.search.slowlog.threshold.query.trace"


def truncate_text_log(books: BooksCluster) -> None:
    """Limit each message to 10,000 characters, as configuration files that date from Elasticsearch 6 do."""
    engine = books.engine
    books.rack.run("h1", f"sudo sed -i '/search_slowlog.*pattern/s/%m%n/%.-10000m%n/' /etc/{engine}/log4j2.properties")
    books.rack.run("h1", f"sudo systemctl restart {engine}")
    for _ in range(600):
        with suppress(httpx.TransportError):
            if books.request("GET", "/_cluster/health?wait_for_status=yellow").is_success:
                return
        time.sleep(0.5)
    raise AssertionError("the node did not restart")


def create_journal_index(books: BooksCluster) -> None:
    books.request("PUT", f"/{INDEX}", {"settings": {"number_of_replicas": 0}}).raise_for_status()
    for number in range(1, 5):
        document = {"title": f"say {number}", "pages": number, "day": f"2026-0{number}-01"}
        books.request("PUT", f"/{INDEX}/_doc/{number}?refresh=true", document).raise_for_status()


def record_slow_log(books: BooksCluster, file: Path) -> Path:
    """Run the sample searches, and write all formats of the slow log to one gzip file."""
    logs = f"/var/log/{books.engine}/*_index_search_slowlog.*"
    books.rack.run("h1", f"sudo sh -c 'truncate -s 0 {logs}'")
    books.request("PUT", f"/{INDEX}/_settings", {_THRESHOLD: "0ms"}).raise_for_status()
    for body in SEARCHES:
        books.request("POST", f"/{INDEX}/_search", body).raise_for_status()
    books.request("PUT", f"/{INDEX}/_settings", {_THRESHOLD: None}).raise_for_status()
    file.write_bytes(gzip.compress(books.rack.run("h1", f"sudo sh -c 'cat {logs}'").encode(), mtime=0))
    return file
