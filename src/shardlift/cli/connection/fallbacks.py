"""Empty documents, which stand in for one that is null or that an older server does not send.

Their types promise every field, so read them with `get`, or test first that they are not empty.
"""

from typing import TYPE_CHECKING, cast

if TYPE_CHECKING:
    from shardlift.cli.connection import responses as api

NO_LIVE = cast("api.LiveDocument", {})
NO_NODE_LINE = cast("api.NodeLineDocument", {})
NO_NOW = cast("api.NowDocument", {})
NO_PATH = cast("api.UpgradePathDocument", {})
NO_STATUS = cast("api.Status", {})
NO_SUMMARY = cast("api.SummaryDocument", {})
NO_TASK = cast("api.TaskDocument", {})
NO_WAIT = cast("api.WaitDocument", {})


def as_status(task: api.TaskDocument) -> api.Status:
    """Use a task in place of its status. It has the same `summary`, `ref` and `interrupted`, but no facts or nodes."""
    return cast("api.Status", task)
