"""The `shardlift open` command, which opens the web UI in a browser."""

from __future__ import annotations

import os
import webbrowser
from typing import Annotated

import typer

from shardlift.cli.connection.home_server import user_name
from shardlift.cli.connection.session import session_of
from shardlift.cli.display.output import AsJson, print_json, say
from shardlift.errors import UsageError


def open_page(
    context: typer.Context,
    *,
    share: Annotated[
        bool, typer.Option("--share", help="Print a read-only link to share, valid for one week.")
    ] = False,
    as_json: AsJson = False,
) -> None:
    """Open the web UI in your browser, signed in. Without a browser, print a single-use link."""
    session = session_of(context)
    client = session.client()
    if not session.served():
        raise UsageError(
            "the web UI requires a server, and none is running for this state directory", remedy="run `shardlift serve`"
        )
    found = client.post("page-links", body={"person": user_name(), "shared": share})
    if as_json:
        print_json(found)
        return
    typer.echo(found["url"])
    has_screen = bool(os.environ.get("DISPLAY") or os.environ.get("WAYLAND_DISPLAY"))
    if not share and has_screen and webbrowser.open(found["url"]):
        say("opened the web UI in your browser")
    elif not share:
        say("open this link in a browser within ten minutes; it can be used only once")
    elif found.get("only_here"):
        say("this link only works on the server itself; see `shardlift docs web-ui#remote-access`")
