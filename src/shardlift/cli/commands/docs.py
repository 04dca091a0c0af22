"""The `shardlift docs` command, which shows the manual bundled in the wheel. Messages use it to refer to pages."""

from __future__ import annotations

from typing import Annotated

import typer

from shardlift.cli.display.manual import print_page
from shardlift.cli.display.output import AsJson, print_json, print_table, say, stdout
from shardlift.config.manual import find, headings, pages, remove_comments


def docs(
    page: Annotated[
        str | None, typer.Argument(help="Page or section, such as `production#backup-and-restore`.")
    ] = None,
    *,
    as_json: AsJson = False,
) -> None:
    """Show a page of the manual, or list all pages."""
    known = pages()
    if page is None:
        titles = {name: headings(text)[0][2] for name, text in known.items()}
        if as_json:
            print_json({"pages": [{"page": name, "title": title} for name, title in titles.items()]})
        else:
            print_table(("PAGE", "TITLE"), titles.items(), empty="this installation does not include the manual")
            say("Show a page with `shardlift docs PAGE`")
        return
    text = find(known, page)
    if as_json:
        print_json({"page": page, "text": text})
    elif (console := stdout()).is_terminal:
        print_page(remove_comments(text), console)
    else:
        typer.echo(remove_comments(text))
