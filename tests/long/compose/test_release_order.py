"""The order of releases that are newer than Shardlift, from a real image."""

from tests.support.compose import images
from tests.support.compose.examples import start_elasticsearch
from tests.support.compose.projects import NAME
from tests.support.engine.secured import UPGRADE_ACCOUNT
from tests.support.outdated_releases import fetch_hop_findings, use_outdated_release_list


def test_image_that_was_built_before_running_release_is_refused(project, tmp_path_factory, monkeypatch):
    for version in ("8.19.21", "9.2.4"):
        images.build_minimal_engine(project.docker, f"elasticsearch:{version}")
    start_elasticsearch(project, "8.19.21", "data")
    project.adopt("--user", UPGRADE_ACCOUNT[0])
    # The minimal build of Elasticsearch 8 has no `GET /`, so this node cannot report its date.
    use_outdated_release_list(tmp_path_factory.mktemp("outdated"), monkeypatch, "8.19.21")

    upgrade = "upgrade", NAME, "--to", "9.2.4", "--downtime", "--no-rehearse"
    (finding,) = fetch_hop_findings(project.home, *upgrade, code=3)

    assert finding["severity"] == "block"
    assert finding["evidence"] == "8.19.21 was built on 2026-08-26; 9.2.4 was built on 2026-01-08"
