"""Conversion of status summaries to native API documents, according to the caller's permissions."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import TypeVar

from shardlift.access.permissions import Permission, has_permission
from shardlift.errors import RefusedError
from shardlift.model.requests import Move, UpgradeRequest
from shardlift.server.auth.callers import ClusterCaller
from shardlift.server.native.schemas.checks import CheckAnswer, UpgradePathReportDocument
from shardlift.server.native.schemas.summaries import LiveDocument, NowDocument, SummaryDocument
from shardlift.service.service import Service
from shardlift.summary import check_summary, summaries
from shardlift.summary.cluster_state import ClusterState
from shardlift.summary.data import Summary
from shardlift.summary.live_status import build_live_status
from shardlift.summary.status_line import format_status_line
from shardlift.summary.wording import join_text

Checked = TypeVar("Checked", bound=CheckAnswer | UpgradePathReportDocument)


def build_status_line(state: ClusterState) -> NowDocument:
    return NowDocument(
        state=state.state,
        urgency=state.urgency,
        phase=state.phase,
        text=join_text(format_status_line(state, may_act=has_permission(Permission.RUN_TASKS))),
        away_nodes=sorted(state.expected_down_nodes),
        down_nodes=list(state.down_nodes),
        interrupted=state.is_interrupted,
    )


async def build_cluster_summary_document(service: Service, state: ClusterState) -> SummaryDocument:
    return SummaryDocument.model_validate(
        await summaries.summarize_cluster(
            service,
            state,
            may_act=has_permission(Permission.RUN_TASKS),
            may_rebuild=has_permission(Permission.REBUILD_INDICES),
        )
    )


async def build_task_summary_document(service: Service, state: ClusterState) -> SummaryDocument:
    return SummaryDocument.model_validate(
        await summaries.summarize_task_or_upgrade_path(
            service,
            state,
            may_act=has_permission(Permission.RUN_TASKS),
            may_rebuild=has_permission(Permission.REBUILD_INDICES),
        )
    )


def build_live_status_document(state: ClusterState) -> LiveDocument:
    return LiveDocument.model_validate(build_live_status(state))


def attach_summary(response: Checked, summary: Summary) -> Checked:
    response.summary = SummaryDocument.model_validate(summary)
    return response


@contextmanager
def summarize_refusal(caller: ClusterCaller, request: UpgradeRequest | Move) -> Iterator[None]:
    """Give a refused request the same headline that a check of the request would report.

    If the `with` block raises a RefusedError that has findings, its message is replaced and it is re-raised.
    """
    try:
        yield
    except RefusedError as error:
        if error.findings:
            cluster = caller.cluster
            if isinstance(request, UpgradeRequest):
                target = caller.service.backend.get_target_image(cluster, request.image)
                intent = check_summary.describe_upgrade_request(target, downtime=request.policy.downtime)
            else:
                intent = check_summary.describe_move_request(cluster, request)
            error.message = str(check_summary.build_check_verdict(cluster, intent, error.findings, ()).sentence)
        raise
