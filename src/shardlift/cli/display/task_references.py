"""Short task references for suggested commands.

A command refers to a task by its cluster's name if the server reports that this is unambiguous, and otherwise by its
ID. Logs, notifications and JSON always use the ID, because the name may refer to a newer task by the time they are
read.
"""

import shlex
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from shardlift.cli.connection import responses as api


def shorten_task_reference(text: str, task: api.TaskDocument | api.Status | None) -> str:
    """Replace the task ID in a command or text with the task's shortest unambiguous reference.

    Only a task fetched with `summary=True` has such a reference. Otherwise the ID is kept.
    """
    if task is None or not task["task_id"] or not task["ref"]:
        return text
    return text.replace(task["task_id"], shlex.quote(task["ref"]))
