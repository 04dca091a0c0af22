"""Discovery of the server that runs on a state directory, with authentication as the directory's owner."""

import getpass
import json
import os
import ssl
from pathlib import Path

from shardlift.cli.connection.client import ServerConnection
from shardlift.config.state_dir import impersonate_owner
from shardlift.processes.identity import read_process_start_token


def find_local_server(state_dir: Path) -> ServerConnection | None:
    """Return a connection to the state directory's server, or None if it is not running."""
    try:
        with impersonate_owner(state_dir):
            info = json.loads((state_dir / "serve.json").read_text("utf-8"))
        pid = int(info["pid"])
        mark = info["mark"]
        address = str(info["address"])
        token = str(info["owner_token"])
    except OSError, ValueError, KeyError, TypeError:
        return None
    if read_process_start_token(pid) != mark:  # the PID may have been reused after a `kill -9` of the server
        return None
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)  # a default context would load the system's CAs for each request
    # The PID check has already identified the process at this local address, so skip certificate verification.
    tls.check_hostname, tls.verify_mode = False, ssl.CERT_NONE
    headers = {"X-Auth-Token": token, "X-Shardlift-User": get_os_username()}
    return ServerConnection(address, headers, tls, own=True, revision=info.get("api_revision"))


def get_os_username() -> str:
    try:
        return getpass.getuser()
    except OSError, KeyError:  # the UID has no user name
        return str(os.getuid())
