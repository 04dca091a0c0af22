"""Helpers that kill a restore on a simulated cluster, and read what `status` then says."""

import shlex
from collections.abc import Callable
from contextlib import suppress

from shardlift.model.restore import RestoreOptions
from shardlift.model.values.renaming import RenamePattern
from shardlift.polling.monitor import STALE_S
from shardlift.restores.service import StartedRestore
from shardlift.summary.data import Summary
from shardlift.summary.state_loader import load_cluster_state
from shardlift.summary.summaries import summarize_cluster
from tests.support.clusters.worlds import Crash, SimulationLab

SNAPSHOT = "saved"


async def take_snapshot(lab: SimulationLab) -> None:
    await lab.service.snapshots.create(lab.cluster, SNAPSHOT)
    await lab.clock.sleep(600)


async def replace_indices(lab: SimulationLab, indices: str = "") -> StartedRestore:
    options = RestoreOptions(replace=True, confirm=lab.cluster.name)
    return await lab.service.restores.start_restore(
        lab.cluster, SNAPSHOT, indices=indices, renaming=RenamePattern(), options=options
    )


async def kill_restore(lab: SimulationLab, is_fatal: Callable[[str, str], bool], indices: str = "") -> bool:
    """Replace indices until `is_fatal(when, request)`, and return whether that has killed the restore."""

    def kill(when: str, request: str, _where: str) -> None:
        if is_fatal(when, request):
            raise Crash

    lab.interceptor.fault = lab.interceptor.read_fault = kill
    try:
        with suppress(Crash):
            await replace_indices(lab, indices)
            return False
        return True
    finally:
        lab.interceptor.fault = lab.interceptor.read_fault = lambda *_: None


async def kill_restore_at(lab: SimulationLab, when: str, request: str, indices: str = "") -> None:
    assert await kill_restore(lab, lambda *point: point == (when, request), indices)


async def read_status(lab: SimulationLab, after_s: float = STALE_S) -> Summary:
    await lab.clock.sleep(after_s)
    state = await load_cluster_state(lab.service, await lab.reload_cluster(), fresh_s=0)
    return await summarize_cluster(lab.service, state, may_act=True, may_rebuild=True)


async def run_printed_restore(lab: SimulationLab, summary: Summary) -> StartedRestore:
    """Make the request of the restore command in a summary."""
    (printed,) = (step.command for step in summary.steps if step.command.startswith("shardlift snapshot restore"))
    cluster, snapshot, option, indices = shlex.split(printed)[3:]
    assert option == "--indices"
    return await lab.service.restores.start_restore(
        await lab.service.load_cluster(cluster), snapshot, indices=indices, renaming=RenamePattern()
    )


def list_closed(lab: SimulationLab) -> list[str]:
    return sorted(name for name, index in lab.world.indices.items() if index.closed)


def format_summary(summary: Summary) -> list[str]:
    steps = (" | ".join(filter(None, (step.title, step.text, step.command))) for step in summary.steps)
    facts = (f"{fact.label}: {fact.answer}. {fact.why}".rstrip() for fact in summary.facts)
    return [*map(str, (summary.state.name, summary.sentence, summary.detail, *facts, *steps))]
