"""Recorded engine responses in tests/data/answers, and the transports that record and replay them."""

import json
import re
import shutil
from collections.abc import Callable, Mapping, Sequence
from dataclasses import asdict, dataclass
from pathlib import Path
from ssl import SSLContext
from typing import Any
from urllib.parse import urlencode

import pytest
from yarl import URL

from shardlift.engine import calls
from shardlift.engine.calls import Call
from shardlift.engine.transport import Transport
from shardlift.model import EngineKind, Version
from tests.support.engine.cluster import get_shared_images_dir

DATA = Path(__file__).parents[2] / "data" / "answers"
PLACEHOLDER_DIR = "/srv/test"  # placeholder for the nodes' directory
RECORD_HINT = "record again with `PYTHONPATH=. .venv/bin/python tools/record_answers.py`"
ACCOUNTS = "reader", "upgrader", "restorer", "manager", "comparer", "admin"
READER, UPGRADER, RESTORER, MANAGER, COMPARER, ADMIN = ACCOUNTS


@dataclass(frozen=True)
class RecordedClusterInfo:
    """Metadata of the two-node cluster used for a recording.

    `a`: the elected master.
    `reindex`: whether the reindex module is installed.
    `folder`: the directory that contains all of the cluster's files.
    """

    reference: str
    a: str
    b: str
    secured: bool
    reindex: bool
    repositories: str
    folder: str = PLACEHOLDER_DIR

    @property
    def engine(self) -> EngineKind:
        return EngineKind(self.reference.partition(":")[0])

    @property
    def version(self) -> Version:
        return Version.parse(self.reference.partition(":")[2])

    def is_at_least(self, elasticsearch: str | None, opensearch: str | None = "1.0.0") -> bool:
        """Return whether the version is at least the minimum given for its engine. None excludes that engine."""
        first = elasticsearch if self.engine is EngineKind.ELASTICSEARCH else opensearch
        return first is not None and self.version >= Version.parse(first)


@dataclass(frozen=True)
class Exchange:
    """A recorded request and its response.

    `by`: the account, one of `ACCOUNTS`.
    `answer`: the JSON body, or None if the response had no body.
    """

    by: str
    request: str
    status: int
    answer: Any


def format_request(call: Call) -> str:
    """Format a call as one line, without the timeouts that the transport adds."""
    body = json.dumps(call.body) if isinstance(call.body, Mapping) else call.body
    query = urlencode(call.params, safe="*,[]/:>=")
    return f"{call.method} {call.path}{'?' if query else ''}{query}{'' if body is None else f' {body}'}"


class RecordingTransport(Transport):
    """A transport that sends calls to real nodes and passes each request and response to a callback."""

    def __init__(
        self,
        urls: Mapping[str, str],
        by: str,
        note: Callable[[Exchange], None],
        login: str | None,
        tls: SSLContext | None,
    ) -> None:
        super().__init__(urls, request_timeout_s=60, authorization=login, tls=tls)
        self._account, self._record = by, note

    async def _send_http_request(self, call: Call, url: URL) -> tuple[int, str, str]:
        status, target, text = await super()._send_http_request(call, url)
        self._record(Exchange(self._account, format_request(call), status, json.loads(text) if text else None))
        return status, target, text


class ReplayTransport(Transport):
    """A transport that replays recorded responses in order, and appends each account and call to `sent`."""

    def __init__(
        self, facts: RecordedClusterInfo, by: str, known: Sequence[Exchange], sent: list[tuple[str, Call]]
    ) -> None:
        super().__init__({name: f"http://{name}.invalid" for name in (facts.a, facts.b)}, request_timeout_s=60)
        self._facts, self._account, self._sent = facts, by, sent
        self._remaining = [exchange for exchange in known if exchange.by == by]

    async def _send_http_request(self, call: Call, url: URL) -> tuple[int, str, str]:
        request = format_request(call)
        exchange = next((candidate for candidate in self._remaining if candidate.request == request), None)
        if exchange is None:
            pytest.fail(
                f"{self._facts.reference} has no recorded response to this request from the {self._account}: "
                f"{request}; {RECORD_HINT}"
            )
        if call is not calls.IDENTITY:  # the number of identity requests depends on timing
            self._remaining.remove(exchange)
        self._sent.append((self._account, call))
        return exchange.status, "", "" if exchange.answer is None else json.dumps(exchange.answer)


def list_recorded_releases() -> list[str]:
    return sorted(path.name.replace("-", ":") for path in DATA.iterdir())


def _get_recording_dir(reference: str) -> Path:
    return DATA / reference.replace(":", "-")


def load_cluster_info(reference: str) -> RecordedClusterInfo:
    return RecordedClusterInfo(**json.loads((_get_recording_dir(reference) / "cluster.json").read_text()))


def load_exchanges(reference: str, scene: str = "*") -> list[Exchange]:
    files = sorted(_get_recording_dir(reference).glob(f"{scene}.jsonl"))
    return [Exchange(**json.loads(line)) for file in files for line in file.read_text().splitlines()]


def load_recorded_response(reference: str, scene: str, call: Call) -> Any:
    """Return the first response recorded for a call in the given scenario."""
    responses = [
        exchange.answer for exchange in load_exchanges(reference, scene) if exchange.request == format_request(call)
    ]
    assert responses, (
        f"{reference} has no recorded response to {format_request(call)} in the scene {scene}; {RECORD_HINT}"
    )
    return responses[0]


def save_recordings(
    facts: RecordedClusterInfo, scenes: Mapping[str, Sequence[Exchange]], *, whole: bool = True
) -> None:
    """Replace the recordings of a release, with local paths replaced by placeholders.

    If `whole` is false, the other scenes are kept, and the new ones take over their node names and repository
    directory.
    """
    before = facts if whole else load_cluster_info(facts.reference)
    replacements = {facts.a: before.a, facts.b: before.b, facts.repositories: before.repositories}

    def to_json_line(value: RecordedClusterInfo | Exchange) -> str:
        text = json.dumps(asdict(value), separators=(",", ":"))
        text = re.sub("|".join(map(re.escape, replacements)), lambda match: replacements[match[0]], text)
        text = re.sub(r"/tmp/(elasticsearch|opensearch)-\d+", f"{PLACEHOLDER_DIR}/tmp", text)  # in the JVM arguments
        return (
            text.replace(facts.folder, PLACEHOLDER_DIR).replace(
                str(get_shared_images_dir()), f"{PLACEHOLDER_DIR}/images"
            )
            + "\n"
        )

    directory = _get_recording_dir(facts.reference)
    if whole:
        shutil.rmtree(directory, ignore_errors=True)
        directory.mkdir(parents=True)
        (directory / "cluster.json").write_text(to_json_line(facts))
    for name, exchanges in scenes.items():
        identities = {
            exchange.by: exchange for exchange in exchanges if exchange.request == format_request(calls.IDENTITY)
        }
        kept = [
            *identities.values(),
            *(exchange for exchange in exchanges if exchange.request != format_request(calls.IDENTITY)),
        ]
        (directory / f"{name}.jsonl").write_text("".join(map(to_json_line, kept)))
