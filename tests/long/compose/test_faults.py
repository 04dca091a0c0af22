"""Tests of failures and user interference during a Compose task, with real Docker and the fake engine."""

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
from tests.support.compose.fake_upgrades import ROLLBACK, UPGRADE, assert_restored, assert_running_version
from tests.support.compose.projects import NAME, SampleProject, has_ended
from tests.support.compose.small_disk import fill_disk, mount_small_disk
from tests.support.compose.wrapped_docker import WrappedDocker
from tests.support.real_hosts.installed_agent import INJECTED


@pytest.mark.parametrize("event", ["acted", "begun"])
def test_task_survives_server_kill_at_each_sub_step(project: SampleProject, event: str) -> None:
    start_fake_node(project, DASHBOARDS_SERVICE)
    files = project.record_files()
    project.adopt()
    for args, version in ((UPGRADE, FAKE_NEW), (ROLLBACK, FAKE_OLD)):
        with project.run_server([[event, "search", step] for step in SubStep]):
            project.run(*args)
            task = project.wait_for_task(has_ended)
            assert task["status"] == "SUCCESS", task["fail_message"]
            project.wait_for(project.is_idle)
        assert project.get_tag("dashboards") == version
        assert_running_version(project, version)
    assert_restored(project, files)


def run_compose_up(project: SampleProject) -> None:
    project.run_compose("up", "-d")


def reboot_docker_host(project: SampleProject) -> None:
    project.docker.power_off()
    project.docker.boot()


def prune_containers_and_volumes(project: SampleProject) -> None:
    """Remove unused containers and volumes, like `docker system prune --volumes`."""
    for kind in ("container", "volume"):
        project.docker.run(kind, "prune", "--force")


@pytest.mark.parametrize("action", [run_compose_up, reboot_docker_host])
def test_task_recovers_from_user_interference_before_each_change(
    project: SampleProject, action: Callable[[SampleProject], None], monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    """Interference may fail the task, but each retry must make progress.

    A change is identified together with the three changes that precede it.
    """
    start_fake_node(project)
    files, docker = project.record_files(), WrappedDocker(project)
    docker.install(monkeypatch)
    project.adopt()
    docker.enable_stepping()
    for first, version in ((UPGRADE, FAKE_NEW), (ROLLBACK, FAKE_OLD)):
        args, seen = first, set()
        for attempt in range(20):
            output, changes = tmp_path / f"{first[0]}-{attempt}", []
            process = project.start_command(*args, "--watch", output=output)
            for change in docker.step_through_calls(process):
                changes.append(change)
                if (point := tuple(changes[-4:])) not in seen:
                    seen.add(point)
                    action(project)
            print("====", *changes, "\n" + (printed := output.read_text()))
            if process.returncode == 0:
                break
            args = ("task", "retry", NAME) if "shardlift task retry" in printed else first
        assert process.returncode == 0
        assert {"stop", "up:--detach", "up:--no-start", "start"} <= {seen_point[-1] for seen_point in seen}
        project.wait_until_serving()
        assert_running_version(project, version)
    assert_restored(project, files)


def test_data_survives_docker_prune_and_compose_down(
    project: SampleProject, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    start_fake_node(project)
    files, docker = project.record_files(), WrappedDocker(project)
    docker.install(monkeypatch)
    project.adopt()
    docker.pause_before_call("up:--no-start")
    process = project.start_command(*UPGRADE, "--watch", output=tmp_path / "output")
    project.wait_for(lambda: docker.has_triggered)
    prune_containers_and_volumes(project)
    project.run_compose("down")
    docker.repair()
    if process.wait(300):
        project.run("task", "retry", NAME, "--watch")
    assert_running_version(project, FAKE_NEW)

    project.docker.run("rmi", f"{FAKE}:{FAKE_OLD}")  # as `image prune --all` does; the registry does not have it
    project.run(*ROLLBACK, "--watch")
    assert_restored(project, files)


@pytest.mark.parametrize("number", [signal.SIGHUP, signal.SIGKILL], ids=["closed terminal", "kill -9"])
def test_upgrade_completes_after_cli_is_killed_while_node_is_stopped(
    project: SampleProject, number: signal.Signals, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    start_fake_node(project)
    docker = WrappedDocker(project)
    docker.install(monkeypatch)
    monkeypatch.setenv("SHARDLIFT_CLUSTER_LEASE_S", "10")
    project.adopt()
    docker.pause_before_call("up:--no-start")
    process = project.start_command(*UPGRADE, "--watch", output=tmp_path / "output")
    project.wait_for(lambda: docker.has_triggered)

    process.send_signal(number)
    docker.repair()
    process.wait(300)

    if number == signal.SIGKILL:
        assert not project.is_serving()
        project.run("task", "watch", NAME)
    assert_running_version(project, FAKE_NEW)


def test_file_edit_during_task_is_detected_and_preserved(
    project: SampleProject, monkeypatch: pytest.MonkeyPatch, tmp_path: Path, wording
) -> None:
    start_fake_node(project)
    text, docker = project.read(), WrappedDocker(project)
    docker.install(monkeypatch)
    project.adopt()
    docker.pause_before_call("stop")
    process = project.start_command(*UPGRADE, "--watch", output=tmp_path / "output")
    project.wait_for(lambda: docker.has_triggered)
    project.replace("${VERSION}", "${VERSION:-latest}")
    project.replace("services:", "# mine\nservices:")
    docker.repair()

    assert process.wait(300) == 1
    print(printed := (tmp_path / "output").read_text())
    assert project.fetch_failure_cause() == wording
    project.replace("${VERSION:-latest}", "${VERSION}")
    project.run(*(("task", "retry", NAME) if "task retry" in printed else UPGRADE), "--watch")
    assert_running_version(project, FAKE_NEW)
    project.run(*ROLLBACK, "--watch")
    assert project.read() == f"# mine\n{text}"


def test_check_reports_error_of_each_failed_docker_call(
    project: SampleProject, monkeypatch: pytest.MonkeyPatch
) -> None:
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
    assert "top" in " ".join(docker.list_injection_points())


def test_image_is_pulled_before_any_container_stops(project: SampleProject) -> None:
    start_fake_node(project)
    image, starts, files = f"{FAKE}:{FAKE_NEW}", project.list_start_times(), project.record_files()
    project.adopt()

    assert f"cannot pull {FAKE}:3.6.0" in project.run("upgrade", NAME, "--to", "3.6.0", "--downtime", "--watch", code=1)
    assert (project.list_start_times(), project.record_files()) == (starts, files)

    project.docker.run("push", image)
    project.docker.run("rmi", image)
    project.run(*UPGRADE, "--watch")
    project.run("task", "finalize", NAME)
    assert_running_version(project, FAKE_NEW)
    project.assert_no_leftovers()


def test_upgrade_is_rolled_back_if_new_version_fails_to_start(project: SampleProject) -> None:
    project.write({"fails": FAKE_NEW})
    start_fake_node(project, "      - ./fails:/etc/fake-engine-fails\n" + DASHBOARDS_SERVICE)
    files, starts = project.record_files(), project.list_start_times()
    project.adopt()

    assert "injected startup failure" in project.run(*UPGRADE[:-1], "--watch", code=3)
    assert project.list_start_times() == starts

    assert "injected startup failure" in project.run(*UPGRADE, "--watch", code=1)
    assert project.get_tag("dashboards") == FAKE_OLD
    assert_restored(project, files)


def test_dashboards_startup_failure_leaves_nodes_upgraded(
    project: SampleProject, monkeypatch: pytest.MonkeyPatch, wording
) -> None:
    start_fake_node(project, f"{DASHBOARDS_SERVICE}      STUCK_VERSION: {FAKE_NEW}\n")
    monkeypatch.setenv("SHARDLIFT_BOOT_TIMEOUT_S", "20")
    project.adopt()

    printed = project.run(*UPGRADE, "--watch", code=1)

    assert project.fetch_failure_cause() == wording
    assert project.list_versions() == [FAKE_NEW]
    assert "api/status" in project.docker.run(*printed.split("`docker ")[1].split("`")[0].split())
    project.replace(f"      STUCK_VERSION: {FAKE_NEW}\n", "")
    project.run("task", "retry", NAME, "--watch")
    assert_running_version(project, FAKE_NEW)


@pytest.mark.parametrize("call", ["helper:keepable", "helper:store-image", "stop", "up:--no-start"])
@pytest.mark.parametrize("full", ["data", "."], ids=["data", "whole project"])
def test_upgrade_recovers_from_full_disk(
    project: SampleProject, full: str, call: str, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    """After the disk fills up, the node is either serving or recovered by the printed command once space is freed."""
    with mount_small_disk(project, disk := project.directory / full):
        write_fake_node(project)
        project.replace("- data:", "- ./data:")
        (project.directory / "data").mkdir(exist_ok=True)
        (project.directory / "data").chmod(0o777)
        project.start_services()
        project.request("PUT", "/books", {"settings": {"number_of_replicas": 0}}).raise_for_status()
        text, docker = project.read(), WrappedDocker(project)
        docker.install(monkeypatch)
        project.adopt()
        docker.pause_before_call(call)
        process = project.start_command(*UPGRADE, "--watch", output=tmp_path / "output")
        project.wait_for(lambda: docker.has_triggered)

        with fill_disk(disk):
            docker.repair()
            code, printed = process.wait(300), (tmp_path / "output").read_text()
            print(printed)
            assert "image:" in project.read(), "the Compose file must be intact"

        assert code
        assert any(phrase in printed.lower() for phrase in ("no space", "too full", "is full"))
        project.run(*(("task", "retry", NAME) if "task retry" in printed else UPGRADE), "--watch")
        if project.list_versions() == [FAKE_NEW]:
            project.run(*ROLLBACK, "--watch")
        assert_running_version(project, FAKE_OLD)
        assert project.read() == text
