"""Tests on a real host that Shardlift finds out where a repository is, and that the remedy saves a volatile one."""

import json
import re
from functools import partial

from tests.support.cli_process import run_cli_command
from tests.support.real_hosts.books import HOSTS, BooksCluster, install_opensearch_node, provision_cluster
from tests.support.real_hosts.operators import start_operator_session

_ON_DATA_DISK = "/var/lib/opensearch/backups"


def register(books: BooksCluster, name: str, location: str) -> None:
    books.request("PUT", f"/_snapshot/{name}", {"type": "fs", "settings": {"location": location}}).raise_for_status()


def test_repository_in_the_private_tmp_survives_with_the_printed_remedy(rack, tmp_path, fast_home, monkeypatch):
    books = BooksCluster(rack, tmp_path, hosts=HOSTS[:1])
    books.boot(saved=False)
    settings = {**books.discovery_settings, "path.repo": ["/tmp/backups", _ON_DATA_DISK]}
    provision_cluster(books, partial(install_opensearch_node, more=settings))
    books.request("PUT", "/books", {"settings": {"number_of_replicas": 0}}).raise_for_status()
    register(books, "volatile", "/tmp/backups")
    books.request("PUT", "/_snapshot/volatile/only-copy?wait_for_completion=true").raise_for_status()
    with start_operator_session(books, fast_home, monkeypatch) as operator:
        restart = ("restart", "books", "--downtime", "--no-rehearse")
        error = json.loads(run_cli_command(fast_home, *restart, "--json", code=3))
        (finding,) = error["findings"]
        assert finding["rule"] == "repositories_survive"

        rack.run("h1", error["commands"][0])
        (location,) = re.findall(r"Add (\S+) to path.repo", finding["remedy"])
        rack.run("h1", f"sudo sed -i '/^path.repo/s,/tmp/backups,{location},' /etc/opensearch/opensearch.yml")
        books.request("DELETE", "/_snapshot/volatile").raise_for_status()
        operator.run(*restart, "--watch")
        register(books, "volatile", location)
        assert "only-copy" in operator.run("snapshot", "list", "books")

        register(books, "local", _ON_DATA_DISK)
        huge = {f"cluster.routing.allocation.disk.watermark.{name}": "900tb" for name in ("low", "high")}
        huge["cluster.routing.allocation.disk.watermark.flood_stage"] = "1mb"
        books.request("PUT", "/_cluster/settings", {"persistent": huge}).raise_for_status()
        refusal = operator.run("snapshot", "create", "books", "--repository", "local", code=3)
        assert "repository local is on the data disk of h1" in refusal
