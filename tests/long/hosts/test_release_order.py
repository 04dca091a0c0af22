"""The order of releases that are newer than Shardlift, from a real node and each kind of package."""

import base64
from datetime import date

from shardlift.hosts.agent.systemd import build_agent_script
from shardlift.releases.build_dates import parse_jar_build_date
from tests.support.outdated_releases import fetch_hop_findings, use_outdated_release_list
from tests.support.real_hosts.small_cluster import open_small_cluster
from tests.support.real_hosts.upgrades import adopt_over_ssh, export_credentials

_STAGED = "/var/lib/shardlift-host/packages/elasticsearch-9.2.4"
_FILES = {"deb": "repo-elastic/*9.2.4*.deb", "rpm": "rpm-elastic/*9.2.4.rpm", "tar": "archives/*9.2.4*.tar.gz"}


def test_order_is_unchecked_until_package_is_downloaded(rack, fast_home, tmp_path, monkeypatch):
    books = open_small_cluster(rack, "elasticsearch", 1)
    export_credentials(books, monkeypatch)
    adopt_over_ssh(books, fast_home)
    use_outdated_release_list(tmp_path, monkeypatch)
    check = "check", "books", "--to", "8.19.0", "--downtime"

    (finding,) = fetch_hop_findings(fast_home, *check)
    assert (finding["severity"], "2025-06-19" in finding["evidence"]) == ("warn", True)
    assert not fetch_hop_findings(fast_home, *check, "--rehearse")

    rack.run("h1", f"cat >agent && sudo mkdir -p $(dirname {_STAGED})", build_agent_script())
    for kind, file in _FILES.items():
        rack.run("h1", f"sudo ln -s /srv/share/{file} {_STAGED}.{kind}")
        head = rack.run("h1", f"sudo sh agent staged-jar elasticsearch 9.2.4 | base64 && sudo rm {_STAGED}.{kind}")
        assert parse_jar_build_date(base64.b64decode(head)) == date(2026, 1, 8), kind
