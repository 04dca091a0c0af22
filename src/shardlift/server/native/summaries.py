"""Conversion of status summaries to native API documents, according to the caller's permissions."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import TypeVar

from shardlift.access.rights import Right, may
from shardlift.errors import RefusedError
from shardlift.model.requests import Move, UpgradeRequest
from shardlift.server.auth.callers import Located
from shardlift.server.native.schemas.checks import CheckAnswer, UpgradePathReportDocument
from shardlift.server.native.schemas.summaries import LiveDocument, NowDocument, SummaryDocument
from shardlift.service.service import Service
from shardlift.summary import of_check, summaries
from shardlift.summary.brief import brief
from shardlift.summary.data import Summary
from shardlift.summary.live import live
from shardlift.summary.standing import Standing
from shardlift.summary.wording import joined

Checked = TypeVar("Checked", bound=CheckAnswer | UpgradePathReportDocument)


def now_of(standing: Standing) -> NowDocument:
    return NowDocument(
        state=standing.state,
        urgency=standing.urgency,
        phase=standing.phase,
        text=joined(brief(standing, may_act=may(Right.RUN_TASKS))),
        away_nodes=sorted(standing.away),
        down_nodes=list(standing.down),
        interrupted=standing.is_interrupted,
    )


async def summary_of_cluster(service: Service, standing: Standing) -> SummaryDocument:
    return SummaryDocument.model_validate(
        await summaries.of_cluster(
            service, standing, may_act=may(Right.RUN_TASKS), may_rebuild=may(Right.REBUILD_INDICES)
        )
    )


async def summary_of_task(service: Service, standing: Standing) -> SummaryDocument:
    return SummaryDocument.model_validate(
        await summaries.of_work(service, standing, may_act=may(Right.RUN_TASKS), may_rebuild=may(Right.REBUILD_INDICES))
    )


def live_of(standing: Standing) -> LiveDocument:
    return LiveDocument.model_validate(live(standing))


def with_verdict(answer: Checked, verdict: Summary) -> Checked:
    answer.summary = SummaryDocument.model_validate(verdict)
    return answer


@contextmanager
def refused_as_checked(found: Located, request: UpgradeRequest | Move) -> Iterator[None]:
    """Replace the message of a RefusedError that has findings with the headline that a check would report."""
    try:
        yield
    except RefusedError as error:
        if error.findings:
            cluster = found.cluster
            if isinstance(request, UpgradeRequest):
                goal = found.service.backend.target(cluster, request.image)
                wish = of_check.upgrade_wish(goal, downtime=request.policy.downtime)
            else:
                wish = of_check.move_wish(cluster, request)
            error.message = str(of_check.verdict(cluster, wish, error.findings, ()).sentence)
        raise
