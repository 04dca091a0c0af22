"""Summaries of checks and refused requests in the native API."""

from collections.abc import Iterator
from contextlib import contextmanager

from shardlift.errors import RefusedError
from shardlift.model.requests import Move, UpgradeRequest
from shardlift.server.auth.callers import ClusterCaller
from shardlift.server.native.schemas.checks import CheckAnswer, UpgradePathReportDocument
from shardlift.server.native.schemas.summaries import SummaryDocument
from shardlift.summary import check_summary
from shardlift.summary.data import Summary


def attach_summary[Checked: CheckAnswer | UpgradePathReportDocument](response: Checked, summary: Summary) -> Checked:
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
