"""Tests of different Compose project layouts and workflows, with real Docker and the fake engine."""

import json
import re
from collections.abc import Iterator
from pathlib import Path

import httpx
import pytest
from huaweicloudsdkcore.auth.credentials import BasicCredentials
from huaweicloudsdkcss import v1

from tests.support.cli_process import run_cli_command
from tests.support.compose.examples import (
    DASHBOARDS_SERVICE,
    FAKE,
    FAKE_NEW,
    FAKE_OLD,
    start_fake_node,
    start_three_nodes,
    write_fake_node,
)
from tests.support.compose.images import HELPER, build_dashboards
from tests.support.compose.projects import NAME, SampleProject, has_ended
from tests.support.compose.refusals import describe_warnings

UPGRADE = ("upgrade", NAME, "--to", FAKE_NEW, "--downtime", "--watch")


@pytest.fixture
def image_cleanup(project: SampleProject) -> Iterator[None]:
    """Remove the images that the project builds. Other tests delete the base image, which fails if it has children."""
    yield
    project.run_compose("down")
    built = project.docker.run("images", "--quiet", "--filter=reference=own/*", f"--filter=reference={NAME}-*")
    project.docker.run("rmi", "--force", *set(built.split()))
    project.docker.run("image", "prune", "--force")


@pytest.mark.usefixtures("image_cleanup")
@pytest.mark.parametrize("image", ["", "    image: own/search:${VERSION}\n"], ids=["default name", "own name"])
def test_image_is_rebuilt_with_new_version_build_argument(project: SampleProject, image: str) -> None:
    write_fake_node(project)
    project.write({"search/Dockerfile": f"ARG VERSION\nFROM {FAKE}:$VERSION\nRUN touch config/mine\n"})
    build = "    build:\n      context: search\n      args:\n        VERSION: ${VERSION}\n"
    project.replace(f"    image: {FAKE}:${{VERSION}}\n", image + build)
    project.run_compose("build")
    project.start_services()
    files = project.record_files()
    project.adopt()

    project.run(*UPGRADE)

    assert (project.list_versions(), project.read(".env")) == ([FAKE_NEW], f"VERSION={FAKE_NEW}\n")
    project.run_compose("exec", "-T", "search", "test", "-e", "config/mine")
    project.assert_compose_up_is_noop()
    project.run("task", "rollback", NAME, "--yes", "--watch")
    assert (project.list_versions(), project.record_files()) == ([FAKE_OLD], files)
    project.assert_compose_up_is_noop()
    project.assert_no_leftovers()


def test_upgrade_unsets_removed_setting_in_env_file(project: SampleProject) -> None:
    setting = "compatibility.override_main_response_version"
    write_fake_node(project, "    env_file: search.env\n")
    project.write({"compose.yaml": re.sub(r"(?s)    environment:.*?(?=    volumes)", "", project.read())})
    project.write({"search.env": f"discovery.type=single-node\n{setting}=false\n"})
    project.start_services()
    files = project.record_files()
    project.adopt()

    project.run(*UPGRADE)

    assert setting not in project.run_compose("exec", "-T", "search", "env")
    project.assert_compose_up_is_noop()
    project.run("task", "rollback", NAME, "--yes", "--watch")
    assert project.record_files() == files


def test_host_command_upgrades_unnamed_node(project: SampleProject, tmp_path: Path) -> None:
    """The cluster is adopted without --compose, so the node rejoins under the ID of its new container."""
    write_fake_node(project, '    ports: ["9200:9200"]\n')
    project.start_services()
    program = tmp_path / "program"
    program.write_text(
        f"#!/bin/sh\ncd {project.directory}\ncase $SHARDLIFT_ACTION in\nstop) docker compose stop ;;\n"
        "install) echo VERSION=$SHARDLIFT_VERSION >.env ;;\nstart) docker compose up -d ;;\nesac\n"
    )
    program.chmod(0o755)
    with project.docker.join_container_network():
        project.run("cluster", "adopt", NAME, "http://127.0.0.1:9200")
        project.run(*UPGRADE, "--host-command", str(program))
    assert project.list_versions() == [FAKE_NEW]


def open_adoption_form(project: SampleProject, web: httpx.Client) -> tuple[str, dict[str, str]]:
    """Sign in, and return the server's URL and the fields of the form."""
    url = json.loads((project.home / "serve.json").read_text())["address"]
    web.get(json.loads(project.run("open", "--json"))["url"]).raise_for_status()
    form = {"csrf": re.findall(r'data-csrf="(\w+)"', web.get(f"{url}/help").text)[0]}
    return url, form | {"compose": str(project.directory)}


def test_project_adopted_in_web_ui_is_upgraded_through_css_api(project: SampleProject) -> None:
    start_three_nodes(project, fake=True)
    project.request("PUT", "/books", {"settings": {"number_of_replicas": 1}}).raise_for_status()
    with project.run_server(), httpx.Client(follow_redirects=True, headers={"accept": "text/html"}, timeout=120) as web:
        url, form = open_adoption_form(project, web)
        assert f'name="name" value="{NAME}"' in web.post(f"{url}/add/checks", data=form).text
        web.post(f"{url}/add", data=form | {"name": NAME}).raise_for_status()
        cluster = json.loads(project.run("cluster", "show", NAME, "--json"))
        assert f'value="{project.directory}"' in web.get(f"{url}/add?cluster={cluster['cluster_id']}").text

        key, cluster_id = json.loads(run_cli_command(project.home, "key", "create", "--json")), cluster["cluster_id"]
        credentials = BasicCredentials(key["ak"], key["sk"], key["project_id"])
        css = v1.CssClient.new_builder().with_credentials(credentials).with_endpoint(url).build()
        images = css.list_images(v1.ListImagesRequest(cluster_id, "cross")).image_info_list
        (image,) = [candidate.id for candidate in images if candidate.datastore_version == FAKE_NEW]
        body = v1.UpgradingTheKernelBody(image, "cross", indices_backup_check=False, agency="css_upgrade_agency")
        css.upgrade_core(v1.UpgradeCoreRequest(cluster_id, "all", body))
        project.wait_for_task(has_ended)
        (detail,) = css.upgrade_detail(v1.UpgradeDetailRequest(cluster_id)).detail_list
        project.wait_for(project.is_idle)
    assert (detail.status, sorted(detail.completed_nodes.split(","))) == ("SUCCESS", sorted(project.nodes))
    assert project.list_versions() == [FAKE_NEW] * 3
    project.assert_compose_up_is_noop()
    project.assert_no_leftovers()


def test_adoption_in_web_ui_preserves_stored_variables(project: SampleProject, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("TEAM", "search")
    start_fake_node(project, "    labels: ['team=${TEAM:?}']\n")
    project.adopt("--compose-env", "TEAM")
    with project.run_server(), httpx.Client(follow_redirects=True, headers={"accept": "text/html"}, timeout=120) as web:
        url, form = open_adoption_form(project, web)
        assert "/clusters/" in web.post(f"{url}/add", data=form | {"name": NAME}).raise_for_status().url.path
        project.run("check", NAME, "--to", FAKE_NEW, "--downtime")


def test_dashboards_stays_stopped_until_upgrade_or_rejection_ends(project: SampleProject) -> None:
    for version in (FAKE_OLD, FAKE_NEW):
        build_dashboards(project.docker, "opensearch-dashboards", version)
    extra_services = DASHBOARDS_SERVICE.replace("[search]", "[one]").replace("//search", "//one")
    start_three_nodes(project, fake=True, more=extra_services)
    project.adopt()

    def get_dashboards_state() -> tuple[str, bool]:
        return project.get_tag("dashboards"), project.inspect("dashboards")["State"]["Running"]

    with project.run_server():
        project.upgrade_canary(FAKE_NEW, "--no-rehearse")
        assert get_dashboards_state() == (FAKE_OLD, False)
        project.run("task", "reject", NAME, "--watch")
        project.wait_for(project.is_idle)
        assert get_dashboards_state() == (FAKE_OLD, True)
        project.run("upgrade", NAME, "--to", FAKE_NEW, "--no-rehearse", "--no-snapshot", "--no-canary", "--watch")
        project.wait_for(project.is_idle)
    assert get_dashboards_state() == (FAKE_NEW, True)
    project.assert_compose_up_is_noop()
    project.assert_no_leftovers()


def test_git_tree_auto_updater_and_client_service_cause_warnings(project: SampleProject, wording) -> None:
    write_fake_node(
        project, "  updater:\n    image: watchtower\n    command: sleep infinity\n    depends_on: [search]\n"
    )
    project.docker.run("tag", HELPER, "watchtower")
    project.write({".git/HEAD": ""})
    project.start_services()
    project.adopt()
    assert describe_warnings(project) == wording
