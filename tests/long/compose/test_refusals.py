"""Tests that unsupported Compose setups are refused before anything stops, and that the remedies work."""

import os
import re
import subprocess

import pytest

from tests.support.compose.docker_engine import SSH_HOST
from tests.support.compose.examples import (
    FAKE,
    FAKE_NEW,
    FAKE_OLD,
    start_fake_node,
    start_three_nodes,
    write_fake_node,
)
from tests.support.compose.projects import NAME, SampleProject
from tests.support.compose.refusals import (
    CHECK,
    UPGRADE,
    assert_command_refused,
    describe_blockers,
    fetch_adoption_error,
)

_DATA = "      - data:/usr/share/opensearch/data\n"


def follow_copy_remedy(project: SampleProject, printed: str) -> None:
    """Run the commands of the first remedy, and add its volumes."""
    remedy = printed.partition("and recreate the container")[0]
    for command in re.findall(r"mkdir .*? chown -R \S+ [\w./-]+", remedy):
        subprocess.run(command.replace("sudo ", ""), shell=True, cwd=project.directory, check=True)
    for volume in re.findall(r"`(\./\S+:/\S+)`", remedy):
        project.replace("    volumes:\n", f"    volumes:\n      - {volume}\n")
    project.start_services()


@pytest.mark.parametrize("compose", [True, False], ids=["--compose", "URL"])
def test_data_inside_container_blocks_upgrade(project: SampleProject, *, compose: bool) -> None:
    write_fake_node(project, '    ports: ["9200:9200"]\n')
    project.replace(_DATA, "")
    project.start_services()
    project.request("PUT", "/books", {"settings": {"number_of_replicas": 0}}).raise_for_status()
    with project.docker.join_container_network():
        url = ("check", "http://127.0.0.1:9200", *CHECK[2:])
        if compose:
            project.adopt()
        rule = "compose_project_ready" if compose else "data_outlives_container"
        follow_copy_remedy(project, assert_command_refused(project, rule, *(UPGRADE if compose else url)))
        assert project.list_findings(*(CHECK if compose else url), rule=rule, code=0 if compose else 3) == []
        printed = project.run(*UPGRADE) if compose else project.run(*url, code=3)  # a URL check needs a snapshot
    assert project.request("HEAD", "/books").is_success
    assert compose or "shardlift cluster adopt docker-cluster --compose DIRECTORY" in printed


def test_one_remedy_copies_both_data_and_config_out_of_container(project: SampleProject) -> None:
    write_fake_node(project)
    project.replace(_DATA, "")
    project.start_services()
    project.request("PUT", "/books", {"settings": {"number_of_replicas": 0}}).raise_for_status()
    project.run_compose("exec", "-T", "search", "touch", "config/synonyms.txt")
    project.adopt()

    follow_copy_remedy(project, assert_command_refused(project, "synonyms.txt", *CHECK))

    assert project.request("HEAD", "/books").is_success
    project.run_compose("exec", "-T", "search", "test", "-e", "config/synonyms.txt")


def test_data_on_tmpfs_blocks_upgrade_and_restart(project: SampleProject, wording) -> None:
    write_fake_node(project, "    tmpfs: [/usr/share/opensearch/data:uid=1000]\n")
    project.replace(_DATA, "")
    project.start_services()
    project.adopt()
    assert describe_blockers(project) == wording
    assert_command_refused(project, "tmpfs")
    assert_command_refused(project, "tmpfs", "restart", NAME, "--downtime", "--watch")


def test_container_only_files_block_upgrade(project: SampleProject, wording) -> None:
    start_fake_node(project)
    project.adopt()
    project.run_compose("exec", "-T", "search", "sh", "-c", "echo tv, television >config/synonyms.txt")

    follow_copy_remedy(project, assert_command_refused(project, "synonyms.txt"))

    project.run(*UPGRADE)
    assert project.read("search-config/synonyms.txt") == "tv, television\n"
    assert FAKE_NEW in project.read("search-config/jvm.options"), "a mounted copy gets the new defaults"
    project.run("task", "rollback", NAME, "--yes", "--watch")
    assert FAKE_OLD in project.read("search-config/jvm.options")
    project.run_compose("exec", "-T", "search", "sh", "-c", "mkdir plugins/extra && touch plugins/extra/extra.jar")
    assert_command_refused(project, "extra")
    assert describe_blockers(project) == wording


def test_compose_file_drift_blocks_upgrade(project: SampleProject, wording) -> None:
    start_fake_node(project)
    project.adopt()
    project.replace("discovery.type:", "cluster.routing.allocation.enable: all\n      discovery.type:")
    assert_command_refused(project, "--force-recreate search")
    assert describe_blockers(project) == wording
    project.start_services()
    project.run(*CHECK)

    (project.directory / "compose.yaml").rename(project.directory / "docker-compose.yml")
    assert_command_refused(project, "compose.yaml")
    project.run_compose("up", "-d", "--force-recreate")
    project.wait_until_serving()
    project.adopt()
    project.run(*CHECK)


def test_unwritable_env_file_blocks_upgrade(project: SampleProject, wording) -> None:
    start_fake_node(project)
    os.chown(project.directory / ".env", 0, 0)
    with project.docker.join_container_network():
        project.adopt("--ssh", f"ops@{SSH_HOST}")
        assert_command_refused(project, ".env")
        assert describe_blockers(project) == wording
        (project.directory / ".env").chmod(0o666)
        project.run(*UPGRADE)
    assert (project.read(".env"), (project.directory / ".env").stat().st_uid) == (f"VERSION={FAKE_NEW}\n", 0)


def test_third_party_image_requires_explicit_target_image(project: SampleProject, wording) -> None:
    write_fake_node(project)
    for version, tag in ((FAKE_OLD, "blue"), (FAKE_OLD, "wrong"), (FAKE_NEW, "green")):
        project.docker.run("tag", f"{FAKE}:{version}", f"maker/search:{tag}")
    project.replace(f"{FAKE}:${{VERSION}}", "maker/search:blue")
    project.start_services()
    project.adopt()
    assert_command_refused(project, "x-shardlift-image: IMAGE:TAG")

    project.replace("restart: always", "restart: always\n    x-shardlift-image: maker/search:wrong")
    assert_command_refused(project, "maker/search:wrong")
    assert describe_blockers(project) == wording

    project.replace(":wrong", ":green")
    project.run(*UPGRADE)
    assert project.get_tag("search") == "green"
    project.assert_compose_up_is_noop()


def test_stopped_or_scaled_project_cannot_be_adopted(project: SampleProject, wording) -> None:
    write_fake_node(project, "    scale: 2\n")
    project.replace(_DATA, "      - /usr/share/opensearch/data\n")
    assert fetch_adoption_error(project) == wording
    project.start_services()
    assert fetch_adoption_error(project) == wording

    project.replace("    scale: 2\n", "")
    project.start_services()
    project.adopt()
    project.run(*UPGRADE)  # the anonymous volume is preserved
    project.run("task", "rollback", NAME, "--yes", "--watch")
    project.assert_no_leftovers()


def test_engine_change_reboot_and_spare_host_are_refused(project: SampleProject, wording) -> None:
    start_fake_node(project)
    project.adopt()
    assert_command_refused(project, "elasticsearch", "upgrade", NAME, "--to", "elasticsearch:8.19.21", "--downtime")
    assert_command_refused(project, "reboot", "restart", NAME, "--downtime", "--reboot", code=2)
    add_host = ("host", "add", NAME, "other", "--zone", "b")
    assert_command_refused(project, "Docker", *add_host, code=1)
    assert project.run_json(*add_host, code=1)["message"] == wording
    starts = project.list_start_times()
    project.run("restart", NAME, "--downtime", "--watch")
    assert [line.split()[0] for line in project.list_start_times()] == [line.split()[0] for line in starts]
    assert project.list_start_times() != starts
    project.assert_no_leftovers()


def test_node_outside_project_blocks_compose_adoption(project: SampleProject, wording) -> None:
    start_three_nodes(project, fake=True)
    settings = ("node.name=four", "network.host=four", 'discovery.seed_hosts=["one", "two", "three"]')
    options = ("--name=four", f"--network={NAME}_default", *(f"--env={setting}" for setting in settings))
    project.docker.run("run", "--detach", *options, f"{FAKE}:{FAKE_OLD}")
    project.wait_for(lambda: len(project.list_versions()) == 4)
    assert fetch_adoption_error(project) == wording
    with project.docker.join_container_network():
        project.run("cluster", "adopt", NAME, "http://127.0.0.1:9200")


def test_compose_v1_and_wazuh_projects_are_refused(project: SampleProject, wording) -> None:
    write_fake_node(project)
    labels = {
        "project": NAME, "service": "search", "oneoff": "False", "version": "1.29.2", "container-number": "1",
        "config-hash": "0", "project.working_dir": project.directory, "project.config_files": "compose.yaml",
    }  # fmt: skip
    options = (f"--label=com.docker.compose.{name}={value}" for name, value in labels.items())
    project.docker.run(
        "run", "-d", f"--name={NAME}-search-1", *options, "-ediscovery.type=single-node", f"{FAKE}:{FAKE_OLD}"
    )
    project.wait_until_serving()
    assert fetch_adoption_error(project) == wording
    project.start_services()
    project.adopt()

    command = "cp -r /usr/share/opensearch /tmp/wazuh && exec /tmp/wazuh/bin/opensearch -Ediscovery.type=single-node"
    project.replace("restart: always", f"command: [sh, -c, {command}]")
    project.replace(_DATA, "")
    project.start_services()
    assert fetch_adoption_error(project) == wording
