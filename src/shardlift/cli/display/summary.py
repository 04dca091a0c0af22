"""The summary of a cluster, a task or a check, as the server has made it."""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from rich.text import Text

from shardlift.cli.connection.client import Document
from shardlift.cli.display.output import print_fields, stdout
from shardlift.text.printed import printable


def print_summary(summary: Document | None, *, facts: bool = False, steps: bool = True, but: str = "") -> None:
    """Print the summary and an empty line. An older server sends none. `but`: leave out steps with this command."""
    if summary is None:
        return
    console = stdout()
    console.print(Text(printable(f"{summary['sentence']}."), style="bold"))
    for line in filter(None, (summary["detail"], *(_next_steps(summary, but) if steps else ()))):
        console.print(Text(printable(line)))
    console.print()
    if facts and summary["facts"]:
        print_fields({one["label"]: ": ".join(filter(None, (one["answer"], one["why"]))) for one in summary["facts"]})
        console.print()


def _next_steps(summary: Document, but: str) -> Iterator[str]:
    yield from _commands(summary["commands"], summary["actions"])
    for number, step in enumerate((one for one in summary["steps"] if not but or one["command"] != but), 1):
        yield f"{number}. {step['title']}"
        yield step["text"] and f"   {step['text']}"
        yield from _commands([step["command"]], step["actions"], all_of_them=True)


def _commands(commands: Iterable[str], actions: Iterable[Document], *, all_of_them: bool = False) -> Iterator[str]:
    """Yield each on a line of its own, so that people can copy it."""
    offered = (one["command"] for one in actions if one["main"] or all_of_them)
    return (f"   {one}" for one in (*commands, *offered) if one)
