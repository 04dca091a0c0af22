"""The step for cluster settings that an ended task could not restore."""

from dataclasses import replace

from shardlift.messages.cleanup import describe_cleanup_retry
from shardlift.messages.formatting import format_names
from shardlift.model.claim import CLAIM_PREFIX
from shardlift.summary.cluster_state import ClusterState
from shardlift.summary.data import Step, Summary
from shardlift.summary.wording import as_message


def add_leftover_settings_step(summary: Summary, cluster_state: ClusterState) -> Summary:
    if not cluster_state.leftover_settings:
        return summary
    names = format_names([_describe_setting(key) for key in cluster_state.leftover_settings])
    retry = describe_cleanup_retry(cluster_state.cluster.name)
    detail = f"These changes are still in effect: {names}. Once the cluster has a master, {retry}."
    step = Step("Restore the settings that the task has changed", as_message(detail), commands=retry.commands)
    return replace(summary, steps=(*summary.steps, step))


def _describe_setting(key: str) -> str:
    return "the task's claim on the cluster" if key.startswith(CLAIM_PREFIX) else key or "a voting exclusion"
