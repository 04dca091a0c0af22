"""Long work of the application, followed to its end: new clusters, deletions, downloads and rebuilt indices."""

from __future__ import annotations

from shardlift.cli.connection.client import Client, Document
from shardlift.cli.display.output import say, stderr
from shardlift.errors import ShardliftError, error_of
from shardlift.hosts.kinds import kind_of
from shardlift.model.values.releases import release

_WAIT_S = 1


def finished(client: Client, operation: Document) -> Document:
    """Show the stages of an operation, with a progress bar for bytes or documents. Raises the error that ended it."""
    from rich.progress import Progress  # noqa: PLC0415 - slow to import, and only needed for long work

    said = barred = ""
    with Progress(console=stderr()) as bars:
        bar = bars.add_task("", visible=False)
        while True:  # the application gives each operation an end
            stage = operation["stage"]
            done, total = _counted(operation)
            if done is not None:
                if stage != barred:
                    bar, barred = bars.add_task(stage), stage
                bars.update(bar, completed=done, total=total)
            elif stage not in {said, barred}:
                said = stage
                say(f"{said} ...")
            if operation["status"] != "RUNNING":
                break
            operation = client.get("operations", operation["operation_id"], wait_s=_WAIT_S)
    if operation["error"] is not None:
        raise error_of(operation["error"])
    return operation


def _counted(operation: Document) -> tuple[int | None, int | None]:
    """Return how much is done, and of how much, in bytes or documents."""
    kind = "bytes" if operation["done_bytes"] is not None else "documents"
    return operation[f"done_{kind}"], operation[f"total_{kind}"]


def pull_for(client: Client, cluster: str, image: str) -> None:
    """Download the image for a following upgrade of real nodes. The upgrade itself would do it silently."""
    found = client.get("clusters", cluster, states=False)
    kind = kind_of(found["driver"])
    if not (kind.created and kind.real) or found["busy_with"] is not None:
        return
    image = release(image, found["engine"])
    if client.get("images", image)["pulled"]:
        return
    try:
        finished(client, client.post("images", image, "pull"))
    except ShardliftError as error:
        if error.code != "not_permitted":  # only administrators may ask for a download
            raise
