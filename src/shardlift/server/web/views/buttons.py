"""Action buttons on the main status card."""

from collections.abc import Mapping
from dataclasses import dataclass
from urllib.parse import urlencode

from shardlift.summary.data import ActionKind, SummaryAction

# The URL of each action, and whether it is a POST.
_ACTION_URLS: Mapping[ActionKind, tuple[str, bool]] = {
    ActionKind.PAUSE: ("{work}/do/pause", True),
    ActionKind.RESUME: ("{work}/do/resume", True),
    ActionKind.APPROVE: ("/tasks/{task}/do/approve", True),
    ActionKind.REJECT: ("/tasks/{task}/do/reject", True),
    ActionKind.RETRY: ("/tasks/{task}/do/retry", True),
    ActionKind.ROLLBACK: ("/tasks/{task}/rollback", False),
    ActionKind.FINALIZE: ("/tasks/{task}/finalize", False),
    ActionKind.CHECK_UPGRADE: ("/clusters/{cluster}/upgrade", False),
    ActionKind.RESUME_PATH: ("/clusters/{cluster}/do/retry", True),
    ActionKind.REBUILD_FOR_PATH: ("/clusters/{cluster}/path/rebuild", True),
    ActionKind.REBUILD_INDICES: ("/clusters/{cluster}/rebuild", False),
    ActionKind.STOP_REBUILD: ("/clusters/{cluster}/rebuild/stop", True),
    ActionKind.START_NODES: ("/clusters/{cluster}/start", True),
    ActionKind.TAKE_SNAPSHOT: ("/clusters/{cluster}/snapshots", False),
    ActionKind.ENABLE_ALLOCATION: ("/clusters/{cluster}/allocation", True),
    ActionKind.ADOPT_AGAIN: ("/add", False),
    ActionKind.DELETE: ("/clusters/{cluster}/remove", False),
}


@dataclass(frozen=True, slots=True)
class Button:
    """A button or link on a status card.

    `post` is true if the action changes state and is sent as a POST request. `main` is true for the primary action. A
    card has at most one primary action. `form_id` lets fields elsewhere on the page belong to the button's form.
    """

    label: str
    url: str
    post: bool = False
    main: bool = False
    form_id: str = ""


def build_button(action: SummaryAction) -> Button:
    template, post = _ACTION_URLS[action.kind]
    if action.confirmation:
        template, post = "/tasks/{task}/approve", False
    params = {"image": action.image, "node": action.node}
    params |= {"cluster": action.cluster_id} if action.kind is ActionKind.ADOPT_AGAIN else {}
    query = urlencode({name: value for name, value in params.items() if value})
    work = f"/tasks/{action.task_id}" if action.task_id else f"/clusters/{action.cluster_id}"
    url = template.format(cluster=action.cluster_id, task=action.task_id, work=work)
    form_id = "rebuild" if action.kind is ActionKind.REBUILD_FOR_PATH else ""
    return Button(action.label, f"{url}?{query}" if query else url, post, action.main, form_id)
