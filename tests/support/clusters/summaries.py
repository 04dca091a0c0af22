"""A sample cluster at each stage of an upgrade, and its task summary."""

import html
import re
from dataclasses import replace
from datetime import timedelta

from shardlift.model import (
    Health,
    ObservedHealth,
    SubStep,
)
from shardlift.polling.monitor import ClusterReading
from shardlift.server.web.views.markup import sanitize_template_value
from shardlift.summary.cluster_state import ClusterState
from shardlift.summary.data import AuditRecord
from shardlift.summary.task_summary import summarize_task
from tests.support.clusters.observations import make_observed_node
from tests.support.clusters.samples import IMAGE, START, make_cluster, make_image, make_task

CLUSTER = make_cluster("p1", make_image("2.19.4"), "books")
ONE, TWO, THREE = (node.name for node in CLUSTER.nodes)
GREEN = ObservedHealth(Health.GREEN, 3, 10, 0, 0, 0, 0, timed_out=False)
STEPS = len(SubStep)


def make_cluster_state(done: int | None = None, *, live_nodes=(ONE, TWO, THREE), **changes) -> ClusterState:
    """Return the cluster state after `done` one-minute sub-steps, or without a task if `done` is None."""
    now = START + timedelta(minutes=done or 0)
    task = None if done is None else make_task(CLUSTER, IMAGE, done=done, **changes)
    return ClusterState(
        CLUSTER, ClusterReading(now, GREEN, tuple(map(make_observed_node, live_nodes))), now, task, IMAGE
    )


def replace_task_step(state: ClusterState, at: int, **changes) -> ClusterState:
    steps = list(state.task.steps)
    steps[at] = replace(steps[at], **changes)
    return replace(state, task=replace(state.task, steps=tuple(steps)))


def render_plain_text(markup: object) -> str:
    return html.unescape(re.sub(r"<[^>]+>", "", str(sanitize_template_value(markup)))).replace("\xa0", " ")


def summarize_sample_task(state: ClusterState, *records: AuditRecord):
    return summarize_task(state, records, may_act=True)
