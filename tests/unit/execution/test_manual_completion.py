"""Tests for detecting, over SSH, whether an operator finished a node manually while Shardlift was down."""

from dataclasses import dataclass, field, replace
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from shardlift.execution.nodes.resume_state import ResumeState
from shardlift.hosts.agent.node import UnitProcess, UnitState
from shardlift.hosts.protocol import CompletedCommand
from shardlift.model import (
    InstalledPackage,
    NewHost,
    NodePlan,
    ObservedNode,
    ObservedPlugin,
    Policy,
    StepRow,
    StepStatus,
    SubStep,
)
from shardlift.model.observation import Members
from shardlift.store.journal import TaskControlState
from tests.support.clusters.observations import CLUSTER, NEW, make_observed_node
from tests.support.fake_hosts.fake_agent import make_remote_hosts

NODE = replace(CLUSTER.nodes[0], image_id="opensearch:2.19.4")
TARGET = str(NEW.version)
PATCH_POLICY = Policy(script="/patch.sh", reboot=True)


@dataclass
class InterruptedNode:
    """The state of a node after Shardlift was interrupted in sub-step 7. Also acts as the fake engine and journal."""

    target: str = "2.19.4"
    runs: str = "2.19.4"
    package: str = "installed"
    node_id: str = "old"
    policy: Policy = field(default_factory=Policy)
    script_end: bytes = b""
    rebooted: bool = False
    plan: dict[str, Any] = field(default_factory=dict)
    joined: bool = True
    had: tuple[str, ...] = ()
    loaded: tuple[str, ...] = ()
    reopened: bool = False
    pending_changes = None
    lease = SimpleNamespace(check=None)

    async def fetch_node(self, _name) -> ObservedNode | None:
        return next(iter(await self.fetch_nodes()), None)

    async def fetch_members(self) -> Members:
        return Members(await self.fetch_nodes())

    async def fetch_nodes(self) -> tuple[ObservedNode, ...]:
        plugins = tuple(ObservedPlugin(name, self.runs) for name in self.loaded)
        return (
            (replace(make_observed_node(NODE.name, self.runs), id=self.node_id, plugins=plugins),)
            if self.joined
            else ()
        )

    async def load_control_state(self, _task_id: str) -> TaskControlState:
        return TaskControlState(aborting=False, paused=False, approved=False, policy=self.policy)

    async def list_unrestored_changes(self) -> tuple[()]:
        return ()

    async def reopen_steps(self, *_words: object, last: int) -> None:
        self.reopened = last == SubStep.NODE_SHUTDOWN


CASES = {
    "upgraded": (InterruptedNode(TARGET, TARGET), True),
    "with its plugin": (InterruptedNode(TARGET, TARGET, had=("analysis-icu",), loaded=("analysis-icu", "new")), True),
    "without its plugin": (InterruptedNode(TARGET, TARGET, had=("analysis-icu", "knn"), loaded=("knn",)), False),
    "old version": (InterruptedNode(TARGET), False),
    "half installed": (InterruptedNode(TARGET, TARGET, package="half-configured"), False),
    "not in the cluster": (InterruptedNode(TARGET, TARGET, joined=False), False),
    "patched and rebooted": (InterruptedNode(policy=PATCH_POLICY, script_end=b"0 12\n", rebooted=True), True),
    "not rebooted": (InterruptedNode(policy=PATCH_POLICY, script_end=b"0 12\n"), False),
    "script runs": (InterruptedNode(policy=Policy(script="/patch.sh")), False),
    "script failed": (InterruptedNode(policy=Policy(script="/patch.sh"), script_end=b"1 12\n"), False),
    "emptied": (InterruptedNode(plan={"fresh_data": True}, node_id="new"), True),
    "old data": (InterruptedNode(plan={"fresh_data": True}), False),
    "moved": (InterruptedNode(plan={"fresh_data": True, "host": NewHost("spare", "10.9.9.9", NODE.address)}), True),
    "old host": (InterruptedNode(plan={"fresh_data": True, "host": NewHost("spare", NODE.address, "10.9.9.9")}), False),
}


@pytest.mark.parametrize(("case", "finished"), CASES.values(), ids=CASES)
async def test_resumed_task_stops_node_again_only_if_its_work_is_unfinished(
    tmp_path: Path, case: InterruptedNode, finished: bool
) -> None:
    _, hosts = make_remote_hosts(
        tmp_path,
        fetch_process=[UnitProcess(UnitState.RUNNING, 7, 1.0, "success")],
        fetch_installed_package=[InstalledPackage("deb", "opensearch", case.runs, case.package)],
        has_rebooted=[case.rebooted],
        run_as_user=[CompletedCommand(0, case.script_end, "")],
    )
    version = make_observed_node(NODE.name, case.target).version
    image = replace(NEW, id=NODE.image_id if case.target != TARGET else "", version=version)
    if not image.id:
        _, upgraded = make_remote_hosts(
            tmp_path, fetch_installed_package=[InstalledPackage("deb", "opensearch", TARGET, "installed")]
        )
        image = replace(image, id=await upgraded.fetch_image_id(NODE) or "")
    known = {"ephemeral_id": "before", "node_id": "old", "plugins": [f"{name} 2.19.4" for name in case.had]}
    rows: dict[tuple[str, int], StepRow] = {
        (NODE.name, step): StepRow(
            "task", NODE.name, step, "", StepStatus.SUCCESS if step < 7 else StepStatus.WAITING, "", 1, evidence=known
        )
        for step in SubStep
    }
    cluster = replace(CLUSTER, nodes=(NODE,))
    state = ResumeState("task", cluster, hosts, case, case, rows, image, is_operator_managed=False)  # type: ignore[arg-type]
    await state.split_batch((NodePlan(NODE.id, NODE.name, "2.19.4", **{"fresh_data": False, **case.plan}),))
    skips = await state.find_result_if_step_skippable(NODE.name, SubStep.NODE_REPLACEMENT) is not None
    assert (skips, case.reopened) == (finished, not finished)
