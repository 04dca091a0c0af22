"""Conversion of status summaries to native API documents, according to the caller's permissions."""

from dataclasses import replace

from shardlift.access.permissions import Permission, has_permission
from shardlift.model import UpgradePath
from shardlift.server.native.schemas.summaries import LiveDocument, NowDocument, SummaryDocument
from shardlift.service.service import Service
from shardlift.summary import summaries
from shardlift.summary.aftermath import add_aftermath
from shardlift.summary.cluster_state import ClusterState
from shardlift.summary.live_status import build_live_status
from shardlift.summary.status_line import format_status_line
from shardlift.summary.whole_upgrade import load_whole_path
from shardlift.summary.wording import join_text


def build_status_line(state: ClusterState) -> NowDocument:
    return NowDocument(
        state=state.state,
        urgency=state.urgency,
        phase=state.phase,
        text=join_text(format_status_line(state, may_act=has_permission(Permission.RUN_TASKS))),
        away_nodes=sorted(state.expected_down_nodes),
        down_nodes=list(state.down_nodes),
        interrupted=state.is_interrupted,
        connection_problem=state.reading.connection_problem,
        unresponsive_nodes=list(state.unresponsive_nodes),
        canary_problem=state.canary_problem,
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


async def build_path_summary_document(service: Service, state: ClusterState, path: UpgradePath) -> SummaryDocument:
    """Summarize the cluster. If nothing has happened since the path ended, add the summary of the whole upgrade."""
    summary = await summaries.summarize_cluster(
        service,
        state,
        may_act=has_permission(Permission.RUN_TASKS),
        may_rebuild=has_permission(Permission.REBUILD_INDICES),
    )
    last = state.undone_upgrade or state.task
    if state.is_idle and (last is None or last.id == path.task_id or last.created_at < path.created_at):
        state = replace(state, path=path)
        summary = add_aftermath(summary, state, await load_whole_path(service, state, path))
    return SummaryDocument.model_validate(summary)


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
