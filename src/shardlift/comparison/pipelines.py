"""Selection of input documents for ingest pipelines.

Stored documents have already passed through their pipeline, so some of them are unusable as input.
"""

import json
import re
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from typing import Any

from shardlift.comparison.fields import Field
from shardlift.model.cluster_objects import Body

TRIAL_PARAMS = {
    "verbose": "true",
    "filter_path": ",".join(
        f"docs.processor_results.{path}" for path in ("status", "doc._index", "error.type", "ignored_error.error.type")
    ),
}
_DOCUMENTS_MAX = 100
_BYTES_MAX = 256 << 10
_WRITE_ONLY = frozenset({"set", "append", "remove"})
_READ_IN_SCRIPT = re.compile(r"ctx\??(?:\.|\[['\"])([A-Za-z@]\w{0,200})\b(?!['\"\] ]{0,3}=[^=])")


def select_pipeline_input(
    definitions: Iterable[Body], hits: Mapping[str, Sequence[Body]], users: Collection[str]
) -> list[Body]:
    """Select sample documents as input for an ingest pipeline's `_simulate` request.

    Each document must contain a field that the pipeline reads. `definitions` holds the pipeline and every pipeline that
    it calls. `hits` maps index names to sample documents. `users` lists the indices that use the pipeline, whose
    documents are preferred.
    """
    fields = [Field(path, path, {}) for path in set(_iter_input_fields(list(definitions), set()))]
    ranked = [
        ((index in users, present), {"_index": index, "_id": hit["_id"], "_source": hit["_source"]})
        for index in hits
        for hit in hits[index]
        if "_source" in hit
        if (present := sum(bool(field.extract_values([hit["_source"]])) for field in fields)) or not fields
    ]
    ranked.sort(key=lambda pair: pair[0], reverse=True)
    return limit_documents(document for _, document in ranked)


def limit_documents(documents: Iterable[Body]) -> list[Body]:
    chosen: list[Body] = []
    left_bytes = _BYTES_MAX
    for document in documents:
        if len(chosen) < _DOCUMENTS_MAX and (size_bytes := len(json.dumps(document))) <= left_bytes:
            chosen.append(document)
            left_bytes -= size_bytes
    return chosen


def filter_usable_input(documents: Sequence[Body], trial: Body) -> list[Body]:
    """Return the documents that were processed without an error.

    `trial` is the response of a verbose simulation, which also shows the errors that `on_failure` hides.
    """
    results = [document["processor_results"] for document in trial.get("docs", ())]
    if len(results) != len(documents):  # before 7.9, a document that skips every processor has no result
        return list(documents) if results else []
    return [
        document
        for document, steps in zip(documents, results, strict=True)
        if not any("error" in step for step in steps)
        and any(("doc" in step and "ignored_error" not in step) or step.get("status") == "dropped" for step in steps)
    ]


def _iter_input_fields(part: Any, written: set[str], parent: str = "") -> Iterator[str]:
    """Yield the input fields of a pipeline, excluding fields that an earlier processor sets."""
    for item in part if isinstance(part, list) else ():
        yield from _iter_input_fields(item, written, parent)
    for key, value in part.items() if isinstance(part, Mapping) else ():
        if not isinstance(value, str):
            yield from () if key == "on_failure" else _iter_input_fields(value, written, key)
        elif key == "field" and parent in _WRITE_ONLY:
            written.add(value)
        elif key == "field" and value not in written and not value.startswith("_"):
            yield value
        elif key == "source":
            yield from _READ_IN_SCRIPT.findall(value)
