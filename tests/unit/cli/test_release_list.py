"""The CLI and the web UI offer the same releases for an existing cluster, also if it is newer than Shardlift."""

from contextlib import contextmanager

import pytest

from shardlift.access.sessions import Role
from shardlift.model import Access, EngineKind
from shardlift.releases.dates import list_known_releases
from tests.support.api.api_client import open_api
from tests.support.api.api_project import ApiProject
from tests.support.api.web_sessions import open_web_session
from tests.support.clusters.elastic_stack import ElasticStack
from tests.support.clusters.rest_cluster import RestCluster, RestNode, serve_cluster

pytestmark = pytest.mark.slow
LATEST = str(max(list_known_releases(EngineKind.OPENSEARCH)))


class FutureElasticsearch(ElasticStack):
    def _build_body(self, path):
        root = {"version": {"number": self.members[0].version, "build_date": "2040-03-10T01:37:57.847711500Z"}}
        return root if path == "/" else super()._build_body(path)


@contextmanager
def serve_release(version, kind=RestCluster):
    cluster = kind([RestNode(f"data-{at}", version) for at in range(3)])
    with serve_cluster(cluster) as url:
        cluster.http_address = url.removeprefix("http://")
        yield url


def test_default_target_and_status_agree_with_latest(shardlift, tmp_path):
    with serve_release("3.8.0") as url:
        assert shardlift("cluster", "adopt", "prod", url)[0] == 0
        for command in (("check", url), ("check", url, "--to", "latest"), ("check", "prod"), ("status", "prod")):
            _, out, err = shardlift(*command)
            assert f"OpenSearch {LATEST}" in out, (command, err)
        assert shardlift("check", "prod", "--to", "3.99.0", "--report", str(tmp_path / "report.html"))[0] == 0


async def test_web_ui_offers_release_list_and_css_only_catalog(fast_home):
    with serve_release("3.6.0") as url:
        async with open_api(fast_home) as api:
            credentials = await api.service.create_project("mine")
            cluster = (await api.service.adopt(credentials.project_id, "prod", Access((url,)))).cluster
            world = ApiProject(api, credentials, cluster)
            async with open_web_session(world, Role.OPERATOR, credentials.project_id) as browser:
                page = (await browser.get("/clusters/prod/upgrade", follow_redirects=True)).text
            assert f'value="opensearch:{LATEST}" selected' in page
            assert 'value="opensearch:3.7.0"' in page
            assert (await world.call("GET", f"/api/v1/images/opensearch:{LATEST}")).json()["version"] == LATEST
            targets = await api.service.list_targets(cluster.id, "cross")
            assert set() < set(targets) < set(api.service.backend.list_images())


def test_weekly_timer_attempts_no_downgrade_and_reports_its_limit(shardlift, wording):
    with serve_release("3.99.0") as url:
        assert shardlift("cluster", "adopt", "prod", url)[0] == 0
        code, out, err = shardlift("upgrade", "prod", "--to", "3.x", "--if-needed", "--snapshot", "--no-canary")
    assert code == 0, err
    assert err + out == wording


def test_check_by_url_uses_build_date_of_unknown_release(shardlift, monkeypatch, wording):
    for name, value in {"FORCE_COLOR": "1", "TERM": "dumb", "COLUMNS": "80"}.items():
        monkeypatch.setenv(name, value)
    with serve_release("8.19.99", FutureElasticsearch) as url:
        code, report, _ = shardlift("check", url, "--to", "latest", "--json")
        (finding,) = (finding for finding in report["findings"] if finding["rule"] == "version_hop_allowed")
        assert (code, finding["severity"], "2040-03-10" in finding["evidence"]) == (3, "block", True)
        code, out, _ = shardlift("check", url, "--to", "9.99.0")
    assert (code, out.split("\n\n")[2]) == (0, wording)
