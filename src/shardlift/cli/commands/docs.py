"""The `shardlift docs` command, which shows the manual bundled in the wheel.

Messages that refer to a manual page suggest this command.
"""

from typing import Annotated

import typer

from shardlift.cli.display.manual import print_manual_page, print_table_of_contents
from shardlift.cli.display.output import AsJson, make_stdout_console, print_json
from shardlift.manual import get_manual_text, load_manual_pages, load_table_of_contents, locate_page, parse_title


def docs(
    page: Annotated[
        str | None, typer.Argument(help="Page or section, such as `upgrade`, `rehearsal` or `control#gates`.")
    ] = None,
    *,
    as_json: AsJson = False,
) -> None:
    """Show a page of the manual, or list all pages."""
    pages = load_manual_pages()
    if page is None:
        if as_json:
            print_json({"pages": [{"page": name, "title": parse_title(text)} for name, text in pages.items()]})
        else:
            print_table_of_contents(load_table_of_contents(pages), make_stdout_console())
        return
    text = get_manual_text(pages, locate_page(pages, page))
    if as_json:
        print_json({"page": page, "text": text})
    elif (console := make_stdout_console()).is_terminal:
        print_manual_page(text, console)
    else:
        typer.echo(text)
