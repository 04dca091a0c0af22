"""Applies a history on a node of the previous major version, and restores it twice on a node of the current one."""

import json
import re
import shutil
from collections.abc import AsyncIterator, Collection, Iterable
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import Any

import httpx

from shardlift.images.catalog import ImageCatalog
from shardlift.images.store import ImageStore
from tests.support.cli_process import ShardliftProcess, run_cli_command
from tests.support.engine.cluster import clone_images_dir, run_real_cluster
from tests.support.engine.modules import (
    install_data_streams,
    install_reindex_module,
    install_search_pipelines,
)
from tests.support.remedies.remedy_parser import parse_remedy_options
from tests.support.twins.history import Features, History, Request, encode_json, generate_history
from tests.support.twins.next_day import Answer, restore_by_pattern, run_next_day

_TIMEOUT_S = 300
_REFUSED = 3
_STREAM_REFUSAL = "cannot replace a backing index of a data stream"  # no request resolves it
# For each release that rebuilds: the one that creates the indices, and the one that cannot open them.
_RELEASES = {
    "opensearch:2.19.4": ("opensearch:1.3.20", "opensearch:3.4.0"),
    "elasticsearch:7.17.29": ("elasticsearch:6.8.23", "elasticsearch:8.19.21"),
    "elasticsearch:8.19.21": ("elasticsearch:7.17.29", "elasticsearch:9.2.4"),
}


@dataclass
class TwinResult:
    """`refused`: the evidence for each index that the first attempt refused. `differences` must be empty."""

    indices: int
    refused: list[str] = field(default_factory=list)
    warned: set[str] = field(default_factory=set)
    differences: list[str] = field(default_factory=list)


@dataclass
class _Node:
    client: httpx.Client
    has_types: bool = False

    def send(self, method: str, path: str, body: Any = None) -> tuple[int, Any]:
        """Send a request. A list is sent as newline-delimited JSON. Fractions are returned as their text."""
        if self.has_types and isinstance(body, dict) and "mappings" in body:
            body = body | {"mappings": {"_doc": body["mappings"]}}
        elif self.has_types:
            path = path.replace("/_bulk", "/_doc/_bulk")
        lines = body if isinstance(body, list) else [body] * (body is not None)
        content = "".join(f"{encode_json(line)}\n" for line in lines)
        response = self.client.request(method, path, content=content, headers={"Content-Type": "application/json"})
        return response.status_code, response.json(parse_float=str)

    def apply(self, requests: Iterable[Request]) -> Any:
        answer = None
        for method, path, body in requests:
            status, answer = self.send(method, path, body)
            assert status == 200, f"{method} {path} {body}: {answer}"
            assert not answer.get("errors"), f"{method} {path}: {answer}"
        return answer

    def clear(self) -> None:
        """Delete all templates, and all indices except those of a data stream that the release cannot delete."""
        self.send("DELETE", "_data_stream/*")
        self.send("POST", "_data_stream/_dissolve")
        for name in (
            self.send("GET", "_cluster/state/metadata?filter_path=metadata.indices.*.state")[1]
            .get("metadata", {})
            .get("indices", ())
        ):
            self.send("DELETE", name)
        for name in ("_template/*", "_index_template/*"):
            self.send("DELETE", name)

    def find_repository_dir(self, name: str = "twin") -> Path:
        (node,) = self.send("GET", "_nodes/settings")[1]["nodes"].values()
        return Path(node["settings"]["path"]["repo"][0]) / name

    def register_repository(self, name: str = "twin", **settings: object) -> None:
        body = {"type": "fs", "settings": {"location": str(self.find_repository_dir(name)), **settings}}
        self.apply([("PUT", f"_snapshot/{name}", body)])


@dataclass
class Twins:
    """The two nodes, and a state directory that knows the newer one as `twin`."""

    old: _Node
    new: _Node
    home: Path
    target: str
    features: Features

    def compare(self, seed: int) -> TwinResult:
        return self.compare_history(generate_history(seed, self.features), seed)

    def compare_history(self, history: History, seed: int = 0) -> TwinResult:
        """Run the next day with and without a rebuild. The advice for a refused index is followed on both twins."""
        result = TwinResult(sum(len(family.names) + family.generations for family in history.families))
        self.take_snapshot(history)
        self.restore(history)
        advice = self._rebuild(result)
        rebuilt = self._run_next_day(history, seed, result.warned)
        self.restore(history)
        self.new.apply(advice)
        original = self._run_next_day(history, seed, result.warned)
        result.differences = _list_differences(original, rebuilt)
        return result

    def _run_next_day(self, history: History, seed: int, warned: Collection[str]) -> list[Answer]:
        answers = run_next_day(history, seed, self.new.send, warned)
        return answers + restore_by_pattern(
            history, seed, self.new.send, lambda *words: self._start(*words).wait(_TIMEOUT_S)
        )

    def take_snapshot(self, history: History) -> None:
        self.old.clear()
        self.old.apply([*history.templates, *history.requests])
        self.old.register_repository()
        body = {"indices": [f"{family.stem}*" for family in history.families], "include_global_state": False}
        self.old.apply([("PUT", "_snapshot/twin/old?wait_for_completion=true", body)])
        self.old.apply([("DELETE", "_snapshot/twin", None)])
        shutil.rmtree(target := self.new.find_repository_dir(), ignore_errors=True)
        shutil.move(self.old.find_repository_dir(), target)
        for path in (target, *target.rglob("*")):  # each cluster may have its own system user
            path.chmod(0o755)

    def restore(self, history: History) -> None:
        self.new.clear()
        self.new.send("DELETE", "_snapshot/shardlift/*")
        self.new.register_repository(readonly=True)
        self.new.apply([("POST", "_snapshot/twin/old/_restore?wait_for_completion=true", {"indices": "*"})])
        self.new.apply([("DELETE", "_snapshot/twin", None), *history.templates, *history.newer_requests])

    def _rebuild(self, result: TwinResult) -> list[Request]:
        """Rebuild all indices, and return the requests that Shardlift has advised for that."""
        plan = self.reindex()
        result.refused = [
            re.sub(r"\S+-\d{6}|(?<=alias )all-\w+|(?<=stream )events\w+", "NAME", finding["evidence"])
            for finding in plan["findings"]
        ]
        advice: list[Request] = []
        plans, resolved = [plan], set[tuple[str, str]]()
        while findings := [entry for entry in plans[-1]["findings"] if _STREAM_REFUSAL not in entry["reason"]]:
            refusals = {(finding["subject"], finding["reason"]) for finding in findings}  # an index can have several
            assert resolved.isdisjoint(refusals), "the advice must resolve the refusal"
            resolved |= refusals
            options = (option for finding in findings for option in parse_remedy_options(finding["remedy"]))
            requests = [request for option in options for request in option.requests]
            self.new.apply(requests)
            advice += requests
            plans.append(self.reindex())
        subjects = (warning["subject"] for entry in plans for warning in entry["warnings"])
        result.warned = {name for subject in subjects for name in subject.replace(" and ", ", ").split(", ")}
        return advice

    def start_reindex(self, *options: str) -> ShardliftProcess:
        return self._start("reindex", "twin", "--for", self.target, "--yes", "--json", *options)

    def _start(self, *words: str) -> ShardliftProcess:
        output, errors = self.home.with_name("output"), self.home.with_name("errors")
        for file in (output, errors):
            file.unlink(missing_ok=True)
        return ShardliftProcess(self.home, *words, output=output, errors=errors)

    def reindex(self, codes: Collection[int] = (0, _REFUSED)) -> Any:
        """Run `reindex`, and return its JSON output."""
        return self.wait_for_reindex(self.start_reindex(), codes)

    def wait_for_reindex(self, process: ShardliftProcess, codes: Collection[int]) -> Any:
        assert process.wait(_TIMEOUT_S) in codes, process.errors.read_text()
        return json.loads(self.home.with_name("output").read_text())


def _list_differences(original: list[Answer], rebuilt: list[Answer]) -> list[str]:
    pairs = zip(original, rebuilt, strict=True)
    return [f"{label}: {_describe(expected, actual)}" for (label, expected), (_, actual) in pairs if expected != actual]


def _describe(expected: Any, actual: Any) -> str:
    """Describe the first part in which two answers differ."""
    if isinstance(expected, tuple) and isinstance(actual, tuple):
        return next(_describe(*pair) for pair in zip(expected, actual, strict=True) if pair[0] != pair[1])
    if isinstance(expected, dict) and isinstance(actual, dict):
        key = min(key for key in {*expected, *actual} if expected.get(key, "absent") != actual.get(key, "absent"))
        return f"{key}: {_describe(expected.get(key, 'absent'), actual.get(key, 'absent'))}"
    return f"{str(expected)[:100]} became {str(actual)[:100]}"


@asynccontextmanager
async def run_twins(reference: str, *, has_module: bool) -> AsyncIterator[Twins]:
    """Start both nodes. Without the reindex module, Shardlift copies the documents with scroll and bulk requests."""

    def prepare_images(release: str, home: Path) -> Path:
        images = clone_images_dir(home, release)
        engine = ImageStore(images).get_engine_path(ImageCatalog(images).find(release).id)
        if release == reference and has_module:
            install_reindex_module(engine, release)
        if release == reference and features.search_pipelines:
            install_search_pipelines(engine, release)
        if features.data_streams:
            install_data_streams(engine, release)
        return images

    earlier, target = _RELEASES[reference]
    is_typeless = ":6." not in earlier
    features = Features(is_typeless, data_streams=is_typeless, search_pipelines=reference.startswith("opensearch"))
    async with (
        run_real_cluster(earlier, count=1, images_at=partial(prepare_images, earlier)) as old,
        run_real_cluster(reference, count=1, images_at=partial(prepare_images, reference)) as new,
    ):
        with (
            httpx.Client(base_url=old.nodes[0].url, timeout=_TIMEOUT_S) as old_client,
            httpx.Client(base_url=new.nodes[0].url, timeout=_TIMEOUT_S) as new_client,
        ):
            home = new.home / "twin"
            run_cli_command(home, "cluster", "adopt", "twin", new.nodes[0].url)
            twins = Twins(_Node(old_client, has_types=not is_typeless), _Node(new_client), home, target, features)
            twins.new.register_repository("shardlift")
            yield twins
