"""Finds the `shardlift serve` that runs on a home, and logs in there as the owner of that home."""

from __future__ import annotations

import getpass
import json
import os
import ssl
from pathlib import Path

from shardlift.cli.connection.client import Server
from shardlift.config.home import as_owner
from shardlift.system.start_mark import start_mark


def own_server(folder: Path) -> Server | None:
    """Return the server of this home, None when no server runs."""
    try:
        with as_owner(folder):
            said = json.loads((folder / "serve.json").read_text("utf-8"))
        pid, mark, address, token = int(said["pid"]), said["mark"], str(said["address"]), str(said["owner_token"])
    except (OSError, ValueError, KeyError, TypeError):
        return None
    if start_mark(pid) != mark:  # after a `kill -9` of the server, another process can get its pid
        return None
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)  # a default context would load the system's CAs for each request
    # The process with this pid listens at this address of our own machine, so its certificate need not prove that.
    tls.check_hostname, tls.verify_mode = False, ssl.CERT_NONE
    return Server(address, {"X-Auth-Token": token, "X-Shardlift-User": user_name()}, tls, own=True)


def user_name() -> str:
    try:
        return getpass.getuser()
    except (OSError, KeyError):  # an id without a name
        return str(os.getuid())
