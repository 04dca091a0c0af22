"""How a command for a person names a task: by its cluster where the server says that this is safe, else by its id.

Logs, messages and JSON keep the id, because people read them later, when the name may mean a newer task.
"""

from __future__ import annotations

import shlex

from shardlift.cli.connection.client import Document


def by_name(words: str, task: Document) -> str:
    """Return a command, or a text with commands, with the shortest safe word in place of the task's id.

    Only a task that was read with `summary=True` has that word. With any other, the id stays.
    """
    return words.replace(task["task_id"], shlex.quote(task["ref"])) if task.get("ref") else words
