"""Tests that unsupported Compose setups are refused before anything stops, and that the remedies work."""

from __future__ import annotations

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
from tests.support.compose.projects import NAME, Project
from tests.support.compose.refusals import CHECK, UPGRADE, refuse

_DATA = "      - data:/usr/share/opensearch/data\n"


def follow_copy_remedy(project: Project, printed: str) -> None:
    """Run the commands of the first remedy, and add its volumes."""
    remedy = printed.partition("and recreate the container")[0]
    for command in re.findall(r"mkdir .*? chown -R \S+ [\w./-]+", remedy):
        subprocess.run(command.replace("sudo ", ""), shell=True, cwd=project.directory, check=True)
    for volume in re.findall(r"`(\./\S+:/\S+)`", remedy):
        project.replace("    volumes:\n", f"    volumes:\n      - {volume}\n")
    project.up()


@pytest.mark.parametrize("compose", [True, False], ids=["--compose", "URL"])
def test_data_inside_the_container(project: Project, *, compose: bool) -> None:
    write_fake_node(project, '    ports: ["9200:9200"]\n')
    project.replace(_DATA, "")
    project.up()
    project.call("PUT", "/books", {"settings": {"number_of_replicas": 0}}).raise_for_status()
    with project.docker.network():
        url = ("check", "http://127.0.0.1:9200", *CHECK[2:])
        if compose:
            project.adopt()
        follow_copy_remedy(project, refuse(project, "data is inside its container", *(UPGRADE if compose else url)))
        printed = project.run(*UPGRADE) if compose else project.run(*url, code=3)  # a URL check needs a snapshot
    assert "inside its container" not in printed
    assert project.call("HEAD", "/books").is_success
    assert compose or "shardlift cluster adopt docker-cluster --compose DIRECTORY" in printed


def test_one_remedy_saves_both_the_data_and_the_configuration(project: Project) -> None:
    write_fake_node(project)
    project.replace(_DATA, "")
    project.up()
    project.call("PUT", "/books", {"settings": {"number_of_replicas": 0}}).raise_for_status()
    project.compose("exec", "-T", "search", "touch", "config/synonyms.txt")
    project.adopt()

    follow_copy_remedy(project, refuse(project, "synonyms.txt", *CHECK))

    assert project.call("HEAD", "/books").is_success
    project.compose("exec", "-T", "search", "test", "-e", "config/synonyms.txt")


def test_data_in_memory(project: Project) -> None:
    write_fake_node(project, "    tmpfs: [/usr/share/opensearch/data:uid=1000]\n")
    project.replace(_DATA, "")
    project.up()
    project.adopt()
    refuse(project, "data is in memory")
    refuse(project, "data is in memory", "restart", NAME, "--downtime", "--watch")


def test_files_that_only_the_container_has(project: Project) -> None:
    start_fake_node(project)
    project.adopt()
    project.compose("exec", "-T", "search", "sh", "-c", "echo tv, television >config/synonyms.txt")

    follow_copy_remedy(project, refuse(project, "synonyms.txt"))

    project.run(*UPGRADE)
    assert project.read("search-config/synonyms.txt") == "tv, television\n"
    assert FAKE_NEW in project.read("search-config/jvm.options"), "a mounted copy gets the new defaults"
    project.run("task", "rollback", NAME, "--yes", "--watch")
    assert FAKE_OLD in project.read("search-config/jvm.options")
    project.compose("exec", "-T", "search", "sh", "-c", "mkdir plugins/extra && touch plugins/extra/extra.jar")
    refuse(project, "the plugin extra")


def test_files_that_differ_from_the_container(project: Project) -> None:
    start_fake_node(project)
    project.adopt()
    project.replace("discovery.type:", "cluster.routing.allocation.enable: all\n      discovery.type:")
    refuse(project, "differ from the running container")
    project.up()
    project.run(*CHECK)

    (project.directory / "compose.yaml").rename(project.directory / "docker-compose.yml")
    refuse(project, "compose.yaml")
    project.compose("up", "-d", "--force-recreate")
    project.wait_until_serving()
    project.adopt()
    project.run(*CHECK)


def test_a_file_that_cannot_be_written(project: Project) -> None:
    start_fake_node(project)
    os.chown(project.directory / ".env", 0, 0)
    with project.docker.network():
        project.adopt("--ssh", f"ops@{SSH_HOST}")
        assert ".env" in refuse(project, "is not writable")
        (project.directory / ".env").chmod(0o666)
        project.run(*UPGRADE)
    assert (project.read(".env"), (project.directory / ".env").stat().st_uid) == (f"VERSION={FAKE_NEW}\n", 0)


def test_another_makers_image(project: Project) -> None:
    write_fake_node(project)
    for version, tag in ((FAKE_OLD, "blue"), (FAKE_OLD, "wrong"), (FAKE_NEW, "green")):
        project.docker.run("tag", f"{FAKE}:{version}", f"maker/search:{tag}")
    project.replace(f"{FAKE}:${{VERSION}}", "maker/search:blue")
    project.up()
    project.adopt()
    refuse(project, "x-shardlift-image: IMAGE:TAG")

    project.replace("restart: always", "restart: always\n    x-shardlift-image: maker/search:wrong")
    refuse(project, f"contains opensearch:{FAKE_OLD}")

    project.replace(":wrong", ":green")
    project.run(*UPGRADE)
    assert project.get_tag("search") == "green"
    project.assert_up_changes_nothing()


def test_replicas_and_a_stopped_project(project: Project) -> None:
    write_fake_node(project, "    scale: 2\n")
    project.replace(_DATA, "      - /usr/share/opensearch/data\n")
    assert "no Compose project" in project.adopt(code=2)
    project.up()
    assert "several replicas" in project.adopt(code=2)

    project.replace("    scale: 2\n", "")
    project.up()
    project.adopt()
    project.run(*UPGRADE)  # the anonymous volume is preserved
    project.run("task", "rollback", NAME, "--yes", "--watch")
    project.assert_nothing_left()


def test_another_engine_a_move_and_a_reboot(project: Project) -> None:
    start_fake_node(project)
    project.adopt()
    refuse(project, "elasticsearch", "upgrade", NAME, "--to", "elasticsearch:8.19.21", "--downtime")
    refuse(project, "reboot", "restart", NAME, "--downtime", "--reboot", code=2)
    refuse(project, "one Docker engine", "host", "add", NAME, "other", "--zone", "b", code=1)
    starts = project.list_starts()
    project.run("restart", NAME, "--downtime", "--watch")
    assert [line.split()[0] for line in project.list_starts()] == [line.split()[0] for line in starts]
    assert project.list_starts() != starts
    project.assert_nothing_left()


def test_a_node_outside_the_project(project: Project) -> None:
    start_three_nodes(project, fake=True)
    settings = ("node.name=four", "network.host=four", 'discovery.seed_hosts=["one", "two", "three"]')
    options = ("--name=four", f"--network={NAME}_default", *(f"--env={one}" for one in settings))
    project.docker.run("run", "--detach", *options, f"{FAKE}:{FAKE_OLD}")
    project.wait_for(lambda: len(project.list_versions()) == 4)
    assert "outside this Compose project: four" in project.adopt(code=2)
    with project.docker.network():
        project.run("cluster", "adopt", NAME, "http://127.0.0.1:9200")


def test_compose_1_and_wazuh(project: Project) -> None:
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
    assert "Compose 1" in project.adopt(code=2)
    project.up()
    project.adopt()

    command = "cp -r /usr/share/opensearch /tmp/wazuh && exec /tmp/wazuh/bin/opensearch -Ediscovery.type=single-node"
    project.replace("restart: always", f"command: [sh, -c, {command}]")
    project.replace(_DATA, "")
    project.up()
    assert "part of Wazuh or Graylog" in project.adopt(code=2)
