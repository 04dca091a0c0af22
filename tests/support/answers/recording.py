"""Recorded engine responses in tests/data/answers, and the transports that record and replay them."""

from __future__ import annotations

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
from tests.support.engine.cluster import shared_images

DATA = Path(__file__).parents[2] / "data" / "answers"
FOLDER = "/srv/test"  # placeholder for the nodes' directory
HOW = "record again with `PYTHONPATH=. .venv/bin/python tools/record_answers.py`"
LOGINS = "reader", "upgrader", "restorer", "manager", "comparer", "admin"
READER, UPGRADER, RESTORER, MANAGER, COMPARER, ADMIN = LOGINS


@dataclass(frozen=True)
class Facts:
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
    folder: str = FOLDER

    @property
    def engine(self) -> EngineKind:
        return EngineKind(self.reference.partition(":")[0])

    @property
    def version(self) -> Version:
        return Version.parse(self.reference.partition(":")[2])

    def since(self, elasticsearch: str | None, opensearch: str | None = "1.0.0") -> bool:
        """Return whether the version is at least the minimum given for its engine. None excludes that engine."""
        first = elasticsearch if self.engine is EngineKind.ELASTICSEARCH else opensearch
        return first is not None and self.version >= Version.parse(first)


@dataclass(frozen=True)
class Exchange:
    """A recorded request and its response.

    `by`: the account, one of `LOGINS`.
    `answer`: the JSON body, or None if the response had no body.
    """

    by: str
    request: str
    status: int
    answer: Any


def request_of(call: Call) -> str:
    """Format a call as one line, without the timeouts that the transport adds."""
    body = json.dumps(call.body) if isinstance(call.body, Mapping) else call.body
    query = urlencode(call.params, safe="*,[]/:>=")
    return f"{call.method} {call.path}{'?' if query else ''}{query}{'' if body is None else f' {body}'}"


class Recorder(Transport):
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
        self._by, self._note = by, note

    async def _exchange(self, call: Call, url: URL) -> tuple[int, str, str]:
        status, target, text = await super()._exchange(call, url)
        self._note(Exchange(self._by, request_of(call), status, json.loads(text) if text else None))
        return status, target, text


class Player(Transport):
    """A transport that replays recorded responses in order, and appends each account and call to `sent`."""

    def __init__(self, facts: Facts, by: str, known: Sequence[Exchange], sent: list[tuple[str, Call]]) -> None:
        super().__init__({name: f"http://{name}.invalid" for name in (facts.a, facts.b)}, request_timeout_s=60)
        self._facts, self._by, self._sent = facts, by, sent
        self._left = [one for one in known if one.by == by]

    async def _exchange(self, call: Call, url: URL) -> tuple[int, str, str]:
        request = request_of(call)
        found = next((one for one in self._left if one.request == request), None)
        if found is None:
            pytest.fail(f"{self._facts.reference} has never answered this request of the {self._by}: {request}; {HOW}")
        if call is not calls.IDENTITY:  # the number of identity requests depends on timing
            self._left.remove(found)
        self._sent.append((self._by, call))
        return found.status, "", "" if found.answer is None else json.dumps(found.answer)


def references() -> list[str]:
    return sorted(path.name.replace("-", ":") for path in DATA.iterdir())


def _folder(reference: str) -> Path:
    return DATA / reference.replace(":", "-")


def facts_of(reference: str) -> Facts:
    return Facts(**json.loads((_folder(reference) / "cluster.json").read_text()))


def exchanges(reference: str, scene: str = "*") -> list[Exchange]:
    files = sorted(_folder(reference).glob(f"{scene}.jsonl"))
    return [Exchange(**json.loads(line)) for file in files for line in file.read_text().splitlines()]


def answer_to(reference: str, scene: str, call: Call) -> Any:
    """Return the first response recorded for a call in the given scenario."""
    found = [one.answer for one in exchanges(reference, scene) if one.request == request_of(call)]
    assert found, f"{reference} has never answered {request_of(call)} in the scene {scene}; {HOW}"
    return found[0]


def save(facts: Facts, scenes: Mapping[str, Sequence[Exchange]], *, whole: bool = True) -> None:
    """Replace the recordings of a release, with local paths replaced by placeholders.

    If `whole` is false, the other scenes are kept, and the new ones take over their node names and repository
    directory.
    """
    before = facts if whole else facts_of(facts.reference)
    same = {facts.a: before.a, facts.b: before.b, facts.repositories: before.repositories}

    def line(value: Facts | Exchange) -> str:
        text = json.dumps(asdict(value), separators=(",", ":"))
        text = re.sub("|".join(map(re.escape, same)), lambda found: same[found[0]], text)
        text = re.sub(r"/tmp/(elasticsearch|opensearch)-\d+", f"{FOLDER}/tmp", text)  # in the JVM arguments
        return text.replace(facts.folder, FOLDER).replace(str(shared_images()), f"{FOLDER}/images") + "\n"

    folder = _folder(facts.reference)
    if whole:
        shutil.rmtree(folder, ignore_errors=True)
        folder.mkdir(parents=True)
        (folder / "cluster.json").write_text(line(facts))
    for name, found in scenes.items():
        named = {one.by: one for one in found if one.request == request_of(calls.IDENTITY)}
        kept = [*named.values(), *(one for one in found if one.request != request_of(calls.IDENTITY))]
        (folder / f"{name}.jsonl").write_text("".join(map(line, kept)))
