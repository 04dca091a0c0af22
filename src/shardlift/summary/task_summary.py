"""Selection of a task's summary by its phase."""

from collections.abc import Sequence

from shardlift.summary.cluster_state import ClusterState
from shardlift.summary.data import AuditRecord, Summary
from shardlift.summary.phase import Phase
from shardlift.summary.task_phases.active import ActiveTaskSummarizer
from shardlift.summary.task_phases.ended import EndedTaskSummarizer
from shardlift.summary.task_phases.waiting import WaitingTaskSummarizer


def summarize_task(cluster_state: ClusterState, records: Sequence[AuditRecord], *, may_act: bool) -> Summary:
    """Summarize a task. `records` are its audit records, newest first."""
    assert cluster_state.task is not None, "checked by the caller"
    arguments = cluster_state, cluster_state.task, records, may_act
    active = ActiveTaskSummarizer(*arguments)
    waiting = WaitingTaskSummarizer(*arguments)
    ended = EndedTaskSummarizer(*arguments)
    if cluster_state.undone_by is not None:
        return ended.summarize_undone_task()
    by_phase = {
        Phase.PREPARES: active.summarize_preparation,
        Phase.SNAPSHOT: active.summarize_snapshot,
        Phase.RUNS: active.summarize_running_task,
        Phase.PAUSES: active.summarize_pending_pause,
        Phase.ENDS: active.summarize_pending_abort,
        Phase.WINDOW: waiting.summarize_maintenance_window_wait,
        Phase.LIMITS: waiting.summarize_gate_wait,
        Phase.QUEUE: waiting.summarize_queued_task,
        Phase.UNREACHED: waiting.summarize_unreachable_cluster,
        Phase.APPROVAL: waiting.summarize_pending_approval,
        Phase.BY_HAND: waiting.summarize_manual_step,
        Phase.PAUSED: waiting.summarize_paused_task,
        Phase.FAILED: ended.summarize_failed_task,
        Phase.STOPPED: ended.summarize_aborted_task,
        Phase.DONE: ended.summarize_successful_task,
    }
    return by_phase[cluster_state.phase]()
