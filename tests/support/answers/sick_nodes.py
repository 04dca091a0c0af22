"""Replays the responses of sick nodes, which `tools/record_sick_nodes.py` has recorded."""

import json
from pathlib import Path

from yarl import URL

from shardlift.engine.calls import IDENTITY, Call
from shardlift.engine.logins import LoginThrottle
from shardlift.engine.transport import Transport
from tests.support.answers.recording import DATA, format_request

RELEASES = ("elasticsearch:8.19.21", "opensearch:3.4.0")


def get_recording_path(reference: str) -> Path:
    return DATA.parent / "sick_nodes" / f"{reference.replace(':', '-')}.json"


class SickNodesTransport(Transport):
    """A transport with one node in each of the given states. `statuses` lists the results of logins."""

    def __init__(self, reference: str, *states: str, logins: LoginThrottle | None = None) -> None:
        self._states = {f"n{number}": state for number, state in enumerate(states)}
        urls = {name: f"http://{name}" for name in self._states}
        self._recorded = json.loads(get_recording_path(reference).read_text())
        uuid = json.loads(self._recorded["healthy"][format_request(IDENTITY)][1])["cluster_uuid"]
        super().__init__(urls, request_timeout_s=0.05, authorization="Basic dXNlcg==", cluster_uuid=uuid, logins=logins)
        self.statuses: list[int] = []

    async def _send_http_request(self, call: Call, url: URL) -> tuple[int, str, str]:
        status, text = self._recorded[self._states[str(url.host)]][format_request(call)]
        self.statuses += [] if call.anonymous else [status]
        return status, "", text
