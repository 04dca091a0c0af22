"""Discovery of the server that runs on a state directory, with authentication as the directory's owner."""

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
    """Return a connection to the state directory's server, or None if it is not running."""
    try:
        with as_owner(folder):
            said = json.loads((folder / "serve.json").read_text("utf-8"))
        pid, mark, address, token = int(said["pid"]), said["mark"], str(said["address"]), str(said["owner_token"])
    except (OSError, ValueError, KeyError, TypeError):
        return None
    if start_mark(pid) != mark:  # the PID may have been reused after a `kill -9` of the server
        return None
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)  # a default context would load the system's CAs for each request
    # The PID check has already identified the process at this local address, so skip certificate verification.
    tls.check_hostname, tls.verify_mode = False, ssl.CERT_NONE
    return Server(address, {"X-Auth-Token": token, "X-Shardlift-User": user_name()}, tls, own=True)


def user_name() -> str:
    try:
        return getpass.getuser()
    except (OSError, KeyError):  # the UID has no user name
        return str(os.getuid())
