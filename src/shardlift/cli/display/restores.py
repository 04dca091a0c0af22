"""Terminal output for snapshot restores: progress, results, and their status in the snapshot list."""

from __future__ import annotations

import time
from contextlib import nullcontext
from dataclasses import fields

from shardlift.cli.connection.client import Client, Document
from shardlift.cli.display.findings import add_remedy
from shardlift.cli.display.layout import Sheet
from shardlift.cli.display.output import stdout
from shardlift.cli.display.screen import Screen, bar, can_redraw, log, row, spinner
from shardlift.errors import NotFoundError
from shardlift.model.restore import NO_INDICES, IndexRestore
from shardlift.planning.restoring.selection import SYSTEM
from shardlift.summary.of_restore import RestoreWords, object_names, of_restore, restore_notes
from shardlift.text.printed import command, named
from shardlift.text.readable import counted, duration, size, some

_LOOK_S = 1.0
_LINES_MAX = 4  # progress log lines
_FINISHED_SHOWN = 3


def followed(client: Client, begun: Document) -> RestoreWords:
    """Show a restore's progress until no shard is pending. Raises NotFoundError if an index is deleted."""
    words, said, redraws, begun_s = _now(client, begun), -1, can_redraw(), time.monotonic()

    def draw(sheet: Sheet) -> None:
        row(sheet, spinner(sheet), "", words.sentence, duration(time.monotonic() - begun_s), indent=0)
        bar(sheet, words.part, words.amount)

    with Screen(draw) if redraws else nullcontext():
        while words.state == "running":  # the engine always finishes a restore
            if not redraws and said != (said := int(words.part * _LINES_MAX)):
                log(f"{words.sentence.removesuffix('.')}: {words.amount}")
            client.sleep(_LOOK_S)
            words = _now(client, begun)
    return words


def _now(client: Client, begun: Document) -> RestoreWords:
    found, names = client.get("clusters", begun["cluster_id"], "restores"), begun["indices"].values()
    if gone := sorted({*names} - {*found["indices"]}):
        raise NotFoundError(
            f"another client deleted {some([*map(named, gone)])} during the restore",
            remedy=f"`{command('shardlift snapshot list {}', begun['cluster'])}` shows the status of the other indices",
        )
    known = {one.index: one for restore in found["restores"] for one in _indices(restore)}
    # A relocated primary no longer reports its snapshot, but it only relocates once it is fully restored.
    indices = [known.get(name, IndexRestore(name, begun["snapshot"], 0)) for name in names]
    return of_restore(begun["snapshot"], begun["cluster"], indices, begun["total_bytes"])


def _indices(restore: Document) -> list[IndexRestore]:
    known = {one.name for one in fields(IndexRestore)}
    return [
        IndexRestore(snapshot=restore["snapshot"], **{key: value for key, value in one.items() if key in known})
        for one in restore["indices"]
    ]


def print_outcome(begun: Document, words: RestoreWords | None) -> None:
    """Print the result of `snapshot restore`. The summary is None with --no-wait. Older servers send fewer fields."""
    sheet, cluster = Sheet(stdout()), begun["cluster"]
    sheet.headline(*_headline(begun, words)).fields(_facts(begun), indent=2)
    if words is None:
        sheet.text("Check the progress:").command(command("shardlift snapshot list {}", cluster))
    elif words.advice and (undo := _build_undo_command(begun)):
        sheet.text(f"{words.cause} Restore a different snapshot, or return to the previous data:").command(undo)
    elif words.advice:
        sheet.text(words.advice).command(command("shardlift status {}", cluster))
    for problem, remedy in restore_notes(begun):
        sheet.blank().headline("warn", problem)
        add_remedy(sheet, remedy[:1].upper() + remedy[1:], begun.get("commands"), indent=2)
    if not_needed := object_names(begun.get("not_needed", ())):
        sheet.blank().text(f"Not restored, because these indices do not need them: {not_needed}.")
        everything = ("shardlift snapshot restore {} {} --indices {}", cluster, begun["snapshot"], NO_INDICES)
        sheet.text("To restore them too:").command(command(*everything))
    sheet.print()


def _build_undo_command(begun: Document) -> str:
    """Return the command that restores the safety snapshot, or an empty string if that has none of the indices."""
    unsaved = begun.get("unsaved", ())
    saved = [index for index in begun.get("replaced", ()) if index not in unsaved]
    if not (saved and begun["safety_snapshot"]):
        return ""
    cluster, snapshot = begun["cluster"], begun["safety_snapshot"]
    # Without --indices, a restore skips system indices, and is refused if the snapshot has an incomplete index.
    if unsaved or any(index.startswith(SYSTEM) for index in saved):
        return command("shardlift snapshot restore {} {} --replace --indices {}", cluster, snapshot, ",".join(saved))
    return command("shardlift snapshot restore {} {} --replace", cluster, snapshot)


def _headline(begun: Document, words: RestoreWords | None) -> tuple[str, str]:
    cluster, snapshot, names = begun["cluster"], named(begun["snapshot"]), begun["indices"]
    if words is None:
        indices = counted(len(names), "index", "indices")
        return "running", f"{cluster} is restoring {indices} from the snapshot {snapshot}."
    sentence = words.sentence if names else f"Restored the snapshot {snapshot} into {cluster}, without its indices."
    if words.state == "ok" and (missing := begun.get("missing")):
        return "warn", f"{sentence} Action required: {counted(len(missing), 'problem')} below."
    return words.state, sentence


def _describe_aliases(begun: Document) -> str:
    if begun["aliases"]:
        return "as in the snapshot"
    if any(old != new for old, new in begun["indices"].items()):
        return "none, because the indices are renamed"
    if begun.get("replaced"):  # they keep their current aliases
        return ""
    return "see below" if any(one["kind"] == "alias" for one in begun.get("missing", ())) else "not restored"


def _facts(begun: Document) -> dict[str, object]:
    indices, size_bytes, left_out = begun["indices"], begun["total_bytes"], begun["left_out"]
    replaced = [
        *map(named, begun.get("replaced", ())),
        *["the global state"] * begun.get("global_state", False),
        *(f"the feature state {named(one)}" for one in begun.get("feature_states", ())),
    ]
    return {
        "Indices": some([*map(named, indices.values())]),
        "Size": "" if size_bytes is None or not indices else f"{size(size_bytes)}, without replicas",
        "Aliases": _describe_aliases(begun) if indices else "",
        "Created": object_names(begun.get("created", ())),
        "Replaced": some(replaced),
        "Safety snapshot": begun.get("safety_snapshot") or ("none" if replaced else ""),
        "Skipped": f"{some([*map(named, left_out)])} (system indices)" if left_out else "",
    }


def print_standings(cluster: str, restores: list[Document]) -> None:
    """Print all unfinished restores, and the newest finished ones."""
    sheet, finished = Sheet(stdout()), [one for one in restores if one["status"] == "SUCCESS"]
    for one in (one for one in restores if one not in finished[_FINISHED_SHOWN:]):
        words = of_restore(one["snapshot"], cluster, _indices(one))
        sheet.headline(words.state, words.sentence)
        if words.state != "ok":
            sheet.text(words.advice or f"So far: {words.amount}.", indent=2)
    if restores:
        stdout().print()
        sheet.print()
