"""Tests that fail each Docker command and file write of an upgrade, rollback and rejection (see `sweep.py`)."""

import time
from types import SimpleNamespace

import httpx
import pytest

from tests.support.compose.examples import FAKE_NEW, FAKE_OLD, start_fake_node, start_three_nodes
from tests.support.compose.projects import NAME, SampleProject
from tests.support.compose.wrapped_docker import WrappedDocker
from tests.support.real_hosts.sweep import FailureSweep
from tests.support.resume import Checkpoint

_UPGRADE = ("upgrade", NAME, "--to", FAKE_NEW, "--downtime", "--no-rehearse", "--watch")


class ComposeSweep(FailureSweep):
    name, target = NAME, FAKE_NEW

    def __init__(self, project: SampleProject, docker: WrappedDocker) -> None:
        self.project = project
        project.adopt()
        self._files = project.record_files()
        super().__init__(
            SimpleNamespace(home=project.home, run=project.run, wait_for=project.wait_for_task), docker, ""
        )

    def run_sweep(self, checkpoint: Checkpoint) -> None:
        """Fail each call in turn. The Docker wrapper selects the calls, so retries and recoveries are covered too."""
        self.prepare()
        self.project.run(*self.words)
        self.finish()
        self.agent.restore_progress(checkpoint.load())
        for permanent in (True, False):
            is_complete = False
            while not is_complete:
                is_new_task = not self._printed_command
                failures = self._fail_call([], permanent=permanent)
                is_complete = is_new_task and not failures
                if permanent and failures == 1:  # a transient failure would repeat the same run
                    self.agent.skip_transient_fault()
                print("====", time.strftime("%X"), self.agent.list_injection_points()[-1])
                if not is_complete:
                    self.save_progress(checkpoint, self.agent.read_progress())
        self.finish()
        print("==== faults:", len(self.agent.list_injection_points()))
        assert {"stop", "start"} <= {point.split()[-1] for point in self.agent.list_injection_points()}
        assert self.hidden_causes == [], "the output must show Docker's error"

    def request(self, method: str, path: str) -> httpx.Response:
        return self.project.request(method, path)

    def list_foreign_files(self) -> object:
        return {
            name: entry for name, entry in self.project.record_files().items() if name not in {"compose.yaml", ".env"}
        }

    def assert_restored(self) -> None:
        project = self.project
        project.wait_for(lambda: not project.has_pending_cleanup() and project.is_idle())
        assert self.list_versions() == [FAKE_OLD] * self.node_count
        assert project.request("HEAD", "/books").is_success
        assert not any(project.request("GET", "/_cluster/settings").json().values())
        assert self.list_foreign_files() == self._foreign
        assert project.read(".env") == f"VERSION={FAKE_OLD}\n"
        assert FAKE_NEW not in project.read()
        project.assert_compose_up_is_noop()
        project.assert_no_leftovers()


class ComposeUpgradeSweep(ComposeSweep):
    words, node_count = _UPGRADE, 1

    def prepare(self) -> None:
        """Do nothing, because the cluster needs no preparation."""


class ComposeRollbackSweep(ComposeSweep):
    words, node_count = ("task", "rollback", NAME, "--yes", "--no-rehearse", "--watch"), 1

    def prepare(self) -> None:
        if self.list_versions() != [FAKE_NEW]:  # a refused rollback leaves the cluster upgraded
            self.project.run(*_UPGRADE)
        self.project.wait_for(self.project.is_idle)


class ComposeRejectionSweep(ComposeSweep):
    words, node_count = ("task", "reject", NAME, "--watch"), 3

    def prepare(self) -> None:
        if FAKE_NEW not in self.list_versions():  # after a refusal, the canary is still waiting
            if self.project.record_files() != self._files:  # a rejection removes the initial masters
                self.project.write({"compose.yaml": self._files["compose.yaml"][0]})
                self.project.start_services()
            self.project.upgrade_canary(FAKE_NEW, "--no-rehearse")


@pytest.mark.parametrize(
    "kind",
    [ComposeUpgradeSweep, ComposeRollbackSweep, ComposeRejectionSweep],
    ids=["downtime", "rollback", "rejection"],
)
def test_node_is_recoverable_after_any_failed_docker_call(
    kind: type[ComposeSweep], project: SampleProject, monkeypatch: pytest.MonkeyPatch, checkpoint: Checkpoint
) -> None:
    if kind.node_count == 1:
        start_fake_node(project)
    else:
        start_three_nodes(project, fake=True)
        project.request("PUT", "/books", {"settings": {"number_of_replicas": 1}}).raise_for_status()
    docker = WrappedDocker(project)
    docker.install(monkeypatch)
    with project.run_server():
        kind(project, docker).run_sweep(checkpoint)
