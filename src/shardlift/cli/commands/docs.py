"""The `shardlift docs` command, which shows the manual bundled in the wheel.

Messages that refer to a manual page suggest this command.
"""

from __future__ import annotations

from typing import Annotated

import typer

from shardlift.cli.display.manual import print_manual_page
from shardlift.cli.display.output import AsJson, make_stdout_console, print_json, print_notice, print_table
from shardlift.manual import get_manual_text, load_manual_pages, parse_headings, remove_comments


def docs(
    page: Annotated[
        str | None, typer.Argument(help="Page or section, such as `production#backup-and-restore`.")
    ] = None,
    *,
    as_json: AsJson = False,
) -> None:
    """Show a page of the manual, or list all pages."""
    known = load_manual_pages()
    if page is None:
        titles = {name: parse_headings(text)[0][2] for name, text in known.items()}
        if as_json:
            print_json({"pages": [{"page": name, "title": title} for name, title in titles.items()]})
        else:
            rows = [(name, title) for name, title in titles.items() if not name.startswith("dev/")]
            print_table(("PAGE", "TITLE"), rows, empty="this installation does not include the manual")
            print_notice("Show a page with `shardlift docs PAGE`. For maintainers: `shardlift docs dev/README`")
        return
    text = get_manual_text(known, page)
    if as_json:
        print_json({"page": page, "text": text})
    elif (console := make_stdout_console()).is_terminal:
        print_manual_page(remove_comments(text), console)
    else:
        typer.echo(remove_comments(text))
