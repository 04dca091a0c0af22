"""The hash chain of the audit log, which reveals modified, deleted and inserted records.

Each record's digest covers the digest of the preceding record of the same project and kind. Shardlift deletes only the
oldest records of a chain, so the rest stays intact. The same check works for the database and for exported files. See
docs/dev/decisions/audit.md for the rationale.
"""

import json
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from hashlib import sha256
from typing import Any

_REQUIRED_FIELDS = frozenset({"id", "project_id", "signin", "outcome", "previous", "digest"})


@dataclass(frozen=True, slots=True)
class AuditVerificationResult:
    """The result of verifying the audit log.

    `problem`: why the record `problem_id` failed verification, or empty if all passed.
    `undigested`: the number of records without a digest, which are not included in `records`.
    """

    records: int
    newest_id: int | None = None
    problem: str = ""
    problem_id: int | None = None
    undigested: int = 0


def serialize_audit_record(record: Mapping[str, Any]) -> str:
    """Serialize a record as one line of canonical, ASCII-only JSON."""
    return json.dumps(record, sort_keys=True, separators=(",", ":"))


def compute_record_digest(record: Mapping[str, Any]) -> str:
    """Return the SHA-256 hash of the serialized record, excluding its `digest` field."""
    return sha256(
        serialize_audit_record({name: value for name, value in record.items() if name != "digest"}).encode()
    ).hexdigest()


def get_chain_name(record: Mapping[str, Any]) -> str:
    """Return the name of the record's hash chain, `project/kind`. The kinds match the limits in `store.audit`."""
    kind = "sign_in" if record["signin"] else "accepted" if record["outcome"] == "accepted" else "refused"
    return f"{record['project_id']}/{kind}"


class ChainVerifier:
    """A verifier for audit records, which must be passed in ID order.

    A stored log can have records without digests, even after the start of the chains. These belong to no chain and are
    counted in `undigested`. If a digest was removed, the next record of its chain fails verification.
    """

    def __init__(self) -> None:
        self._newest: dict[str, str] = {}
        self.undigested = 0

    def check_record(self, record: Mapping[str, Any]) -> str:
        """Verify the next record. Return a description of the problem, or an empty string if it is valid."""
        if not record["digest"] and not record["previous"]:
            self.undigested += 1
            return ""
        if compute_record_digest(record) != record["digest"]:
            return f"record {record['id']} was modified or inserted: its digest does not match its content"
        before = self._newest.setdefault(get_chain_name(record), record["previous"])
        if before != record["previous"]:
            return f"a record before record {record['id']} was modified, removed or inserted"
        self._newest[get_chain_name(record)] = record["digest"]
        return ""


def verify_lines(lines: Iterable[str]) -> AuditVerificationResult:
    """Verify exported audit records, ignoring unrelated lines and syslog prefixes.

    An export contains all records, so IDs must be consecutive. Duplicates are allowed, because a record can be sent
    again after a crash.
    """
    chains = ChainVerifier()
    seen = dict[int, str]()
    newest = None
    for record in filter(None, map(_parse_record, lines)):
        number = record["id"]
        if (
            number in seen
            and seen[number] == record["digest"]
            and record["digest"] in ("", compute_record_digest(record))
        ):
            continue
        if newest is not None and number != newest + 1:
            problem = f"record {number} follows record {newest}: records are missing or out of order"
        else:
            problem = chains.check_record(record)
        if problem:
            return AuditVerificationResult(len(seen) - chains.undigested, newest, problem, number, chains.undigested)
        seen[number], newest = record["digest"], number
    return AuditVerificationResult(len(seen) - chains.undigested, newest, undigested=chains.undigested)


def _parse_record(line: str) -> dict[str, Any] | None:
    try:
        record = json.loads(line[line.index("{") :])
    except ValueError, RecursionError:  # Unrelated or truncated. A truncated record shows up as an ID gap.
        return None
    return (
        record if isinstance(record, dict) and record.keys() >= _REQUIRED_FIELDS and type(record["id"]) is int else None
    )
