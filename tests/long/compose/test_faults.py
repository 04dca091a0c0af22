"""Tests of failures and user interference during a Compose task, with real Docker and the fake engine."""

from __future__ import annotations

import signal
from collections.abc import Callable
from pathlib import Path

import pytest

from shardlift.model import SubStep
from tests.support.compose.examples import (
    DASHBOARDS_SERVICE,
    FAKE,
    FAKE_NEW,
    FAKE_OLD,
    start_fake_node,
    write_fake_node,
)
from tests.support.compose.fake_upgrades import ROLLBACK, UPGRADE, assert_restored, assert_runs
from tests.support.compose.projects import NAME, Project, has_ended
from tests.support.compose.small_disk import filled, small_disk
from tests.support.compose.wrapped_docker import WrappedDocker
from tests.support.real_hosts.installed_agent import INJECTED


@pytest.mark.parametrize("event", ["acted", "begun"])
def test_the_server_is_killed_at_each_sub_step(project: Project, event: str) -> None:
    start_fake_node(project, DASHBOARDS_SERVICE)
    files = project.record_files()
    project.adopt()
    for words, version in ((UPGRADE, FAKE_NEW), (ROLLBACK, FAKE_OLD)):
        with project.serving([[event, "search", step] for step in SubStep]):
            project.run(*words)
            task = project.wait_for_task(has_ended)
            assert task["status"] == "SUCCESS", task["fail_message"]
            project.wait_for(project.is_idle)
        assert project.get_tag("dashboards") == version
        assert_runs(project, version)
    assert_restored(project, files)


def run_up(project: Project) -> None:
    project.compose("up", "-d")


def reboot(project: Project) -> None:
    project.docker.power_off()
    project.docker.boot()


def prune(project: Project) -> None:
    """Remove unused containers and volumes, like `docker system prune --volumes`."""
    for kind in ("container", "volume"):
        project.docker.run(kind, "prune", "--force")


@pytest.mark.parametrize("action", [run_up, reboot])
def test_the_user_interferes_before_each_change(
    project: Project, action: Callable[[Project], None], monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    """Interference may fail the task, but each retry must make progress.

    A change is identified together with the three changes that precede it.
    """
    start_fake_node(project)
    files, docker = project.record_files(), WrappedDocker(project)
    docker.install(monkeypatch)
    project.adopt()
    docker.pause_always()
    for first, version in ((UPGRADE, FAKE_NEW), (ROLLBACK, FAKE_OLD)):
        words, seen = first, set()
        for attempt in range(20):
            output, changes = tmp_path / f"{first[0]}-{attempt}", []
            process = project.start(*words, "--watch", output=output)
            for change in docker.step_through(process):
                changes.append(change)
                if (place := tuple(changes[-4:])) not in seen:
                    seen.add(place)
                    action(project)
            print("====", *changes, "\n" + (printed := output.read_text()))
            if process.returncode == 0:
                break
            words = ("task", "retry", NAME) if "shardlift task retry" in printed else first
        assert process.returncode == 0
        assert {"stop", "up:--detach", "up:--no-start", "start"} <= {place[-1] for place in seen}
        project.wait_until_serving()
        assert_runs(project, version)
    assert_restored(project, files)


def test_the_data_survives_prune_and_down(project: Project, monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    start_fake_node(project)
    files, docker = project.record_files(), WrappedDocker(project)
    docker.install(monkeypatch)
    project.adopt()
    docker.pause_before("up:--no-start")
    process = project.start(*UPGRADE, "--watch", output=tmp_path / "output")
    project.wait_for(lambda: docker.has_triggered)
    prune(project)
    project.compose("down")
    docker.repair()
    if process.wait(300):
        project.run("task", "retry", NAME, "--watch")
    assert_runs(project, FAKE_NEW)

    project.docker.run("rmi", f"{FAKE}:{FAKE_OLD}")  # as `image prune --all` does; the registry does not have it
    project.run(*ROLLBACK, "--watch")
    assert_restored(project, files)


@pytest.mark.parametrize("number", [signal.SIGHUP, signal.SIGKILL], ids=["closed terminal", "kill -9"])
def test_a_command_without_a_server_ends_while_the_node_is_stopped(
    project: Project, number: signal.Signals, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    start_fake_node(project)
    docker = WrappedDocker(project)
    docker.install(monkeypatch)
    monkeypatch.setenv("SHARDLIFT_CLUSTER_LEASE_S", "10")
    project.adopt()
    docker.pause_before("up:--no-start")
    process = project.start(*UPGRADE, "--watch", output=tmp_path / "output")
    project.wait_for(lambda: docker.has_triggered)

    process.send_signal(number)
    docker.repair()
    process.wait(300)

    if number == signal.SIGKILL:
        assert not project.is_serving()
        project.run("task", "watch", NAME)
    assert_runs(project, FAKE_NEW)


def test_the_user_edits_the_files_during_the_task(
    project: Project, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    start_fake_node(project)
    text, docker = project.read(), WrappedDocker(project)
    docker.install(monkeypatch)
    project.adopt()
    docker.pause_before("stop")
    process = project.start(*UPGRADE, "--watch", output=tmp_path / "output")
    project.wait_for(lambda: docker.has_triggered)
    project.replace("${VERSION}", "${VERSION:-latest}")
    project.replace("services:", "# mine\nservices:")
    docker.repair()

    assert process.wait(300) == 1
    print(printed := (tmp_path / "output").read_text())
    assert "was edited after Shardlift planned its change" in printed
    project.replace("${VERSION:-latest}", "${VERSION}")
    project.run(*(("task", "retry", NAME) if "task retry" in printed else UPGRADE), "--watch")
    assert_runs(project, FAKE_NEW)
    project.run(*ROLLBACK, "--watch")
    assert project.read() == f"# mine\n{text}"


def test_a_check_shows_the_error_of_each_failed_call(project: Project, monkeypatch: pytest.MonkeyPatch) -> None:
    start_fake_node(project)
    docker = WrappedDocker(project)
    docker.install(monkeypatch)
    project.adopt()
    while True:
        docker.inject("", permanent=True)
        code, printed = project.try_run("check", NAME, "--to", FAKE_NEW, "--downtime")
        if not docker.repair():
            break
        assert code == 0 or INJECTED in " ".join(printed.split())
    assert "top" in " ".join(docker.list_places())


def test_an_image_is_pulled_before_the_stop_and_a_failed_pull_stops_nothing(project: Project) -> None:
    start_fake_node(project)
    image, starts, files = f"{FAKE}:{FAKE_NEW}", project.list_starts(), project.record_files()
    project.adopt()

    assert f"cannot pull {FAKE}:3.6.0" in project.run("upgrade", NAME, "--to", "3.6.0", "--downtime", "--watch", code=1)
    assert (project.list_starts(), project.record_files()) == (starts, files)

    project.docker.run("push", image)
    project.docker.run("rmi", image)
    project.run(*UPGRADE, "--watch")
    project.run("task", "finalize", NAME)
    assert_runs(project, FAKE_NEW)
    project.assert_nothing_left()


def test_a_new_version_that_does_not_start_is_rolled_back(project: Project) -> None:
    project.write({"fails": FAKE_NEW})
    start_fake_node(project, "      - ./fails:/etc/fake-engine-fails\n" + DASHBOARDS_SERVICE)
    files, starts = project.record_files(), project.list_starts()
    project.adopt()

    assert "injected startup failure" in project.run(*UPGRADE[:-1], "--watch", code=3)
    assert project.list_starts() == starts

    assert "injected startup failure" in project.run(*UPGRADE, "--watch", code=1)
    assert project.get_tag("dashboards") == FAKE_OLD
    assert_restored(project, files)


def test_dashboards_that_do_not_start_leave_the_nodes_upgraded(
    project: Project, monkeypatch: pytest.MonkeyPatch
) -> None:
    start_fake_node(project, f"{DASHBOARDS_SERVICE}      STUCK_VERSION: {FAKE_NEW}\n")
    monkeypatch.setenv("SHARDLIFT_BOOT_TIMEOUT_S", "20")
    project.adopt()

    printed = project.run(*UPGRADE, "--watch", code=1)

    assert "the nodes are running, but dashboards is not ready" in printed
    assert project.list_versions() == [FAKE_NEW]
    assert "api/status" in project.docker.run(*printed.split("`docker ")[1].split("`")[0].split())
    project.replace(f"      STUCK_VERSION: {FAKE_NEW}\n", "")
    project.run("task", "retry", NAME, "--watch")
    assert_runs(project, FAKE_NEW)


@pytest.mark.parametrize("call", ["helper:keepable", "helper:store-image", "stop", "up:--no-start"])
@pytest.mark.parametrize("full", ["data", "."], ids=["data", "whole project"])
def test_a_disk_fills_up(
    project: Project, full: str, call: str, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    """After the disk fills up, the node is either serving or recovered by the printed command once space is freed."""
    with small_disk(project, disk := project.directory / full):
        write_fake_node(project)
        project.replace("- data:", "- ./data:")
        (project.directory / "data").mkdir(exist_ok=True)
        (project.directory / "data").chmod(0o777)
        project.up()
        project.call("PUT", "/books", {"settings": {"number_of_replicas": 0}}).raise_for_status()
        text, docker = project.read(), WrappedDocker(project)
        docker.install(monkeypatch)
        project.adopt()
        docker.pause_before(call)
        process = project.start(*UPGRADE, "--watch", output=tmp_path / "output")
        project.wait_for(lambda: docker.has_triggered)

        with filled(disk):
            docker.repair()
            code, printed = process.wait(300), (tmp_path / "output").read_text()
            print(printed)
            assert "image:" in project.read(), "the Compose file must be whole"

        assert code
        assert any(word in printed.lower() for word in ("no space", "too full"))
        project.run(*(("task", "retry", NAME) if "task retry" in printed else UPGRADE), "--watch")
        if project.list_versions() == [FAKE_NEW]:
            project.run(*ROLLBACK, "--watch")
        assert_runs(project, FAKE_OLD)
        assert project.read() == text
