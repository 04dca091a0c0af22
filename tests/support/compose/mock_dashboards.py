"""A mock of Kibana and OpenSearch Dashboards. It runs in a container, and migrates nothing.

Its responses follow the source of their `/api/status` routes. Until it has found compatible nodes, it responds with 503
to everything. Afterwards, Kibana reports a problem with 503, and Dashboards with 200 and the state `red`.
"""

import json
import os
import re
import signal
import ssl
import sys
import uuid
from contextlib import suppress
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
from urllib.request import Request, urlopen


def is_compatible() -> bool:
    """Return whether all nodes run the same major version as this mock, and at least its minor version."""
    major, minor = map(int, os.environ["VERSION"].split(".")[:2])
    hosts = os.environ.get("OPENSEARCH_HOSTS") or os.environ["ELASTICSEARCH_HOSTS"]
    headers = {"Authorization": os.environ.get("AUTHORIZATION", "")}
    for url in re.findall(r"https?://[\w.:-]+", hosts):
        request = Request(f"{url}/_nodes/_all/none", headers=headers)
        with suppress(OSError), urlopen(request, timeout=5, context=ssl._create_unverified_context()) as response:
            versions = [node["version"].split(".") for node in json.load(response)["nodes"].values()]
            return all(int(version[0]) == major and int(version[1]) >= minor for version in versions)
    return False


class StatusHandler(BaseHTTPRequestHandler):
    has_started = False

    def do_GET(self) -> None:
        compatible = is_compatible()
        StatusHandler.has_started |= compatible and os.environ.get("STUCK_VERSION") != os.environ["VERSION"]
        if not StatusHandler.has_started:
            status, body = 503, "server is not ready yet"
        elif os.environ["PRODUCT"] == "kibana":
            overall = {"level": "available" if compatible else "unavailable"}
            status, body = 200 if compatible else 503, json.dumps({"status": {"overall": overall}})
        else:
            overall = {"state": "green" if compatible else "red"}
            status, body = (
                200,
                json.dumps({"version": {"number": os.environ["VERSION"]}, "status": {"overall": overall}}),
            )
        self.send_response(status)
        self.end_headers()
        self.wfile.write(body.encode())


def reject_superuser() -> None:
    """Exit if the configured user is `elastic`, as Kibana 8 and later do.

    The environment variable overrides the configuration file.
    """
    if os.environ["PRODUCT"] == "kibana" and int(os.environ["VERSION"].partition(".")[0]) >= 8:
        in_file = re.findall(r'(?m)^elasticsearch.username: "?(\w+)', Path("config/kibana.yml").read_text())
        if (os.environ.get("ELASTICSEARCH_USERNAME") or "".join(in_file)) == "elastic":
            print(' FATAL  Error: [config validation of [elasticsearch].username]: value of "elastic" is forbidden.')
            sys.exit(78)


if __name__ == "__main__":
    reject_superuser()
    if not (identity := Path("data/uuid")).exists():
        identity.write_text(str(uuid.uuid4()))
    signal.signal(signal.SIGTERM, lambda *_: sys.exit())
    HTTPServer(("0.0.0.0", 5601), StatusHandler).serve_forever()
