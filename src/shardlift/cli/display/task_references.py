"""Task references in suggested commands: the cluster name if the server reports that it is safe, otherwise the ID.

Logs, notifications and JSON keep the ID, because by the time they are read, the name may refer to a newer task.
"""

from __future__ import annotations

import shlex

from shardlift.cli.connection.client import Document


def shorten_task_reference(text: str, task: Document) -> str:
    """Replace the task ID in a command or text with the task's shortest unambiguous reference.

    Only a task fetched with `summary=True` has such a reference. Otherwise the ID is kept.
    """
    return text.replace(task["task_id"], shlex.quote(task["ref"])) if task.get("ref") else text
