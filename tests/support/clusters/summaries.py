"""A sample cluster at each stage of an upgrade, and its task summary."""

from __future__ import annotations

import html
import re
from dataclasses import replace
from datetime import timedelta

from shardlift.model import (
    Health,
    HealthSeen,
    SubStep,
)
from shardlift.server.web.views.markup import drawn
from shardlift.summary.data import AuditRecord
from shardlift.summary.of_task import task_summary
from shardlift.summary.standing import Standing
from shardlift.watching.monitor import Reading
from tests.support.clusters.observations import member
from tests.support.clusters.samples import IMAGE, START, make_cluster, make_image, make_task

CLUSTER = make_cluster("p1", make_image("2.19.4"), "books")
ONE, TWO, THREE = (node.name for node in CLUSTER.nodes)
GREEN = HealthSeen(Health.GREEN, 3, 10, 0, 0, 0, 0, timed_out=False)
STEPS = len(SubStep)


def standing(done: int | None = None, *, there=(ONE, TWO, THREE), **changes) -> Standing:
    """Return the cluster state after `done` one-minute sub-steps, or without a task if `done` is None."""
    now = START + timedelta(minutes=done or 0)
    task = None if done is None else make_task(CLUSTER, IMAGE, done=done, **changes)
    return Standing(CLUSTER, Reading(now, GREEN, tuple(map(member, there))), now, task, IMAGE)


def with_row(one: Standing, at: int, **changes) -> Standing:
    steps = list(one.task.steps)
    steps[at] = replace(steps[at], **changes)
    return replace(one, task=replace(one.task, steps=tuple(steps)))


def plain(markup: object) -> str:
    return html.unescape(re.sub(r"<[^>]+>", "", str(drawn(markup)))).replace("\xa0", " ")


def summary(one: Standing, *records: AuditRecord):
    return task_summary(one, records, may_act=True)
