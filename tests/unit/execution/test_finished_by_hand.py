"""Tests for detecting, over SSH, whether an operator finished a node manually while Shardlift was down."""

from __future__ import annotations

from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any

import pytest

from shardlift.execution.nodes.resume_state import ResumeState
from shardlift.hosts.agent.node import UnitProcess, UnitState
from shardlift.hosts.protocol import Completed
from shardlift.model import Installed, NewHost, NodePlan, NodeSeen, PluginSeen, Policy, StepRow, StepStatus, SubStep
from shardlift.store.journal import Control
from tests.support.clusters.observations import CLUSTER, NEW, member
from tests.support.fake_hosts.fake_agent import remote

NODE = replace(CLUSTER.nodes[0], image_id="opensearch:2.19.4")
TARGET = str(NEW.version)
ERRANDS = Policy(script="/patch.sh", reboot=True)


@dataclass
class Case:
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

    async def nodes(self) -> tuple[NodeSeen, ...]:
        plugins = tuple(PluginSeen(name, self.runs) for name in self.loaded)
        return (replace(member(NODE.name, self.runs), id=self.node_id, plugins=plugins),) if self.joined else ()

    async def control(self, _task_id: str) -> Control:
        return Control(aborting=False, paused=False, approved=False, policy=self.policy)

    async def open_changes(self) -> tuple[()]:
        return ()

    async def reopen(self, *_words: object, last: int) -> None:
        self.reopened = last == SubStep.NODE_SHUTDOWN


CASES = {
    "upgraded": (Case(TARGET, TARGET), True),
    "with its plugin": (Case(TARGET, TARGET, had=("analysis-icu",), loaded=("analysis-icu", "new")), True),
    "without its plugin": (Case(TARGET, TARGET, had=("analysis-icu", "knn"), loaded=("knn",)), False),
    "old version": (Case(TARGET), False),
    "half installed": (Case(TARGET, TARGET, package="half-configured"), False),
    "not in the cluster": (Case(TARGET, TARGET, joined=False), False),
    "patched and rebooted": (Case(policy=ERRANDS, script_end=b"0 12\n", rebooted=True), True),
    "not rebooted": (Case(policy=ERRANDS, script_end=b"0 12\n"), False),
    "script runs": (Case(policy=Policy(script="/patch.sh")), False),
    "script failed": (Case(policy=Policy(script="/patch.sh"), script_end=b"1 12\n"), False),
    "emptied": (Case(plan={"fresh_data": True}, node_id="new"), True),
    "old data": (Case(plan={"fresh_data": True}), False),
    "moved": (Case(plan={"fresh_data": True, "host": NewHost("spare", "10.9.9.9", NODE.address)}), True),
    "old host": (Case(plan={"fresh_data": True, "host": NewHost("spare", NODE.address, "10.9.9.9")}), False),
}


@pytest.mark.parametrize(("case", "finished"), CASES.values(), ids=CASES)
async def test_only_an_unfinished_node_stops_again(tmp_path: Path, case: Case, finished: bool) -> None:
    _, hosts = remote(
        tmp_path,
        process=[UnitProcess(UnitState.RUNNING, 7, 1.0, "success")],
        installed=[Installed("deb", "opensearch", case.runs, case.package)],
        rebooted=[case.rebooted],
        as_user=[Completed(0, case.script_end, "")],
    )
    version = member(NODE.name, case.target).version
    image = replace(NEW, id=NODE.image_id if case.target != TARGET else "", version=version)
    if not image.id:
        _, upgraded = remote(tmp_path, installed=[Installed("deb", "opensearch", TARGET, "installed")])
        image = replace(image, id=await upgraded.current_image(NODE) or "")
    known = {"ephemeral_id": "before", "node_id": "old", "plugins": [f"{name} 2.19.4" for name in case.had]}
    rows: dict[tuple[str, int], StepRow] = {
        (NODE.name, step): StepRow(
            "task", NODE.name, step, "", StepStatus.SUCCESS if step < 7 else StepStatus.WAITING, "", 1, evidence=known
        )
        for step in SubStep
    }
    cluster = replace(CLUSTER, nodes=(NODE,))
    state = ResumeState("task", cluster, hosts, case, case, rows, image, operated=False)  # type: ignore[arg-type]
    await state.groups((NodePlan(NODE.id, NODE.name, "2.19.4", **{"fresh_data": False, **case.plan}),))
    skips = await state.nothing_to_protect(NODE.name, SubStep.NODE_REPLACEMENT) is not None
    assert (skips, case.reopened) == (finished, not finished)
