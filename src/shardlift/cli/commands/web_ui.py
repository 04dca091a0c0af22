"""The `shardlift open` command, which opens the web UI in a browser."""

import os
import webbrowser
from typing import Annotated

import typer

from shardlift.cli.connection.local_server import get_os_username
from shardlift.cli.connection.session import get_cli_session
from shardlift.cli.display.output import AsJson, print_json, print_notice
from shardlift.errors import UsageError
from shardlift.messages.remedy import advise


def open_page(
    context: typer.Context,
    *,
    share: Annotated[
        bool, typer.Option("--share", help="Print a read-only link to share, valid for one week.")
    ] = False,
    as_json: AsJson = False,
) -> None:
    """Open the web UI in your browser, signed in. Without a browser, print a single-use link."""
    session = get_cli_session(context)
    client = session.get_client()
    if not session.has_server():
        raise UsageError(
            "the web UI requires a server, and none is running for this state directory",
            remedy=advise("run `shardlift serve`"),
        )
    link = client.post("page-links", body={"person": get_os_username(), "shared": share})
    if as_json:
        print_json(link)
        return
    typer.echo(link["url"])
    has_screen = bool(os.environ.get("DISPLAY") or os.environ.get("WAYLAND_DISPLAY"))
    if not share and has_screen and webbrowser.open(link["url"]):
        print_notice("opened the web UI in your browser")
    elif not share:
        print_notice("open this link in a browser within ten minutes; it can be used only once")
    elif link.get("only_here"):
        print_notice("this link only works on the server itself; see `shardlift docs production#remote-access`")
