"""The digests of the audit log. They show whether someone has changed, removed or inserted a record.

The digest of a record also covers the digest of the record before it of the same project and kind. Shardlift removes
only the oldest records of a project and kind, so those that remain still follow each other. The same check works for
the database and for exported files. docs/decisions/audit.md has the reasons.
"""

from __future__ import annotations

import json
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from hashlib import sha256
from typing import Any

_NEEDED = frozenset({"id", "project_id", "signin", "outcome", "previous", "digest"})


@dataclass(frozen=True, slots=True)
class Verified:
    """The result of a check. `problem`: why the record `problem_id` does not fit, empty if all fit.

    `undigested`: the number of records without a digest, which `records` does not count.
    """

    records: int
    newest_id: int | None = None
    problem: str = ""
    problem_id: int | None = None
    undigested: int = 0


def line_of(record: Mapping[str, Any]) -> str:
    """Return the record as one line of JSON. The same record always has the same line, in ASCII."""
    return json.dumps(record, sort_keys=True, separators=(",", ":"))


def digest_of(record: Mapping[str, Any]) -> str:
    """Return the SHA-256 of the record's line without its field `digest`."""
    return sha256(line_of({name: value for name, value in record.items() if name != "digest"}).encode()).hexdigest()


def chain_of(record: Mapping[str, Any]) -> str:
    """Return the project and kind of the record. Its limits are those of its kind (`store.audit`)."""
    kind = "sign_in" if record["signin"] else "accepted" if record["outcome"] == "accepted" else "refused"
    return f"{record['project_id']}/{kind}"


class Chains:
    """Compares records with their digests, in the order of their ids.

    An older server that still runs after an update of the database writes records without digests. They are in no
    chain, so `undigested` counts them. If someone has removed a digest, the next record of the chain does not fit.
    """

    def __init__(self) -> None:
        self._newest: dict[str, str] = {}
        self.undigested = 0

    def problem(self, record: Mapping[str, Any]) -> str:
        """Return why the record does not fit to those before it, or an empty text."""
        if not record["digest"] and not record["previous"]:
            self.undigested += 1
            return ""
        if digest_of(record) != record["digest"]:
            return f"record {record['id']} was modified or inserted: its digest does not match its content"
        before = self._newest.setdefault(chain_of(record), record["previous"])
        if before != record["previous"]:
            return f"a record before record {record['id']} was modified, removed or inserted"
        self._newest[chain_of(record)] = record["digest"]
        return ""


def verify_lines(lines: Iterable[str]) -> Verified:
    """Check exported records. Other lines do not matter, nor does what a syslog server writes before a record.

    An export has all records, so their ids have no gaps. After a crash, a record may come again.
    """
    chains, seen, newest = Chains(), dict[int, str](), None
    for record in filter(None, map(_record_in, lines)):
        number = record["id"]
        if number in seen and seen[number] == record["digest"] and record["digest"] in ("", digest_of(record)):
            continue
        if newest is not None and number != newest + 1:
            problem = f"record {number} follows record {newest}: records are missing or out of order"
        else:
            problem = chains.problem(record)
        if problem:
            return Verified(len(seen) - chains.undigested, newest, problem, number, chains.undigested)
        seen[number], newest = record["digest"], number
    return Verified(len(seen) - chains.undigested, newest, undigested=chains.undigested)


def _record_in(line: str) -> dict[str, Any] | None:
    try:
        found = json.loads(line[line.index("{") :])
    except (ValueError, RecursionError):  # not ours, or cut off: then its id is missing
        return None
    return found if isinstance(found, dict) and found.keys() >= _NEEDED and type(found["id"]) is int else None
