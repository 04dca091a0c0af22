"""A restore in the terminal: followed to its end, and below the list of snapshots."""

from __future__ import annotations

import time
from contextlib import nullcontext
from dataclasses import fields

from shardlift.cli.connection.client import Client, Document
from shardlift.cli.display.layout import Sheet
from shardlift.cli.display.output import stdout
from shardlift.cli.display.screen import Screen, bar, can_redraw, log, row, spinner
from shardlift.errors import NotFoundError
from shardlift.model.restore import IndexRestore
from shardlift.summary.of_restore import RestoreWords, of_restore
from shardlift.text.printed import command, named
from shardlift.text.readable import counted, duration, size, some

_LOOK_S = 1.0
_LINES_MAX = 4  # in a log
_FINISHED_SHOWN = 3


def followed(client: Client, begun: Document) -> RestoreWords:
    """Show the progress until no shard is left to wait for. Raises NotFoundError if someone deletes an index."""
    words, said, redraws, begun_s = _now(client, begun), -1, can_redraw(), time.monotonic()

    def draw(sheet: Sheet) -> None:
        row(sheet, spinner(sheet), "", words.sentence, duration(time.monotonic() - begun_s), indent=0)
        bar(sheet, words.part, words.amount)

    with Screen(draw) if redraws else nullcontext():
        while words.state == "running":  # the engine ends each restore
            if not redraws and said != (said := int(words.part * _LINES_MAX)):
                log(f"{words.sentence.removesuffix('.')}: {words.amount}")
            client.sleep(_LOOK_S)
            words = _now(client, begun)
    return words


def _now(client: Client, begun: Document) -> RestoreWords:
    found, names = client.get("clusters", begun["cluster_id"], "restores"), begun["indices"].values()
    if gone := sorted({*names} - {*found["indices"]}):
        raise NotFoundError(
            f"another client has deleted {some([*map(named, gone)])} during the restore",
            remedy=f"`{command('shardlift snapshot list {}', begun['cluster'])}` shows how the others stand",
        )
    known = {one.index: one for restore in found["restores"] for one in _indices(restore)}
    # A primary forgets its snapshot when it moves, which it does only once it is complete.
    indices = [known.get(name, IndexRestore(name, begun["snapshot"], 0)) for name in names]
    return of_restore(begun["snapshot"], begun["cluster"], indices, begun["total_bytes"])


def _indices(restore: Document) -> list[IndexRestore]:
    known = {one.name for one in fields(IndexRestore)}
    return [
        IndexRestore(snapshot=restore["snapshot"], **{key: value for key, value in one.items() if key in known})
        for one in restore["indices"]
    ]


def print_outcome(begun: Document, words: RestoreWords | None) -> None:
    """Print the answer of `snapshot restore`. `words`: None if nobody has waited."""
    sheet, cluster, names = Sheet(stdout()), begun["cluster"], [*begun["indices"].values()]
    what = f"{counted(len(names), 'index', 'indices')} from the snapshot {named(begun['snapshot'])}"
    sheet.headline(*(("running", f"{cluster} restores {what}.") if words is None else (words.state, words.sentence)))
    facts = {"Indices": some([*map(named, names)])}
    if begun["total_bytes"] is not None:
        facts["Size"] = f"{size(begun['total_bytes'])}, without replicas"
    facts["Aliases"] = "as in the snapshot" if begun["aliases"] else "none, so that no client sees a document twice"
    if begun["left_out"]:
        facts["Left out"] = f"{some([*map(named, begun['left_out'])])} (system indices)"
    sheet.fields(facts, indent=2)
    if words is None:
        sheet.text("See how it stands:").command(command("shardlift snapshot list {}", cluster))
    elif words.advice:
        sheet.text(words.advice).command(command("shardlift status {}", cluster))
    sheet.print()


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
