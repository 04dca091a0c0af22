"""User-facing errors. Each reports what happened, which value caused it, and what to do next."""

import math
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from contextlib import contextmanager
from enum import StrEnum
from http import HTTPStatus
from typing import Any

from shardlift.messages.remedy import Remedy, get_commands, list_findings
lazy from shardlift.model import Finding
lazy from shardlift.model.values import InvalidValueError


class ConnectionProblem(StrEnum):
    """The reason why Shardlift cannot use a cluster's REST API."""

    CREDENTIALS = "credentials"
    PRIVILEGES = "privileges"
    LICENSE = "license"
    CERTIFICATE = "certificate"
    NO_MASTER = "no_master"
    NO_RESPONSE = "no_response"


LICENSE_REMEDY = "check the license with GET _license, and install a valid one; no role can replace it"


class ShardliftError(Exception):
    """The operation failed. The message gives the cause.

    This is the base class of all expected errors.
    `field`, `value`: the input that caused the error.
    `remedy`: what the user should do next.
    `exit_code`: the CLI's exit code (1 failed, 2 usage, 3 refused, 4 not found, 5 busy).
    """

    code = "failed"
    exit_code = 1
    connection_problem: ConnectionProblem | None = None

    def __init__(
        self, message: str, *, field: str | None = None, value: object = None, remedy: str | None = None
    ) -> None:
        super().__init__(message)
        self.message = message
        self.field = field
        self.value = value
        self.remedy = remedy

    @property
    def explanation(self) -> str:
        """The message, followed by the remedy if there is one."""
        return self.message + "; " + self.remedy if self.remedy else self.message

    def as_dict(self) -> dict[str, object]:
        """Serialize the error for JSON, with `error`, `message` and, if set, `field`, `value` and `remedy`.

        `deserialize_error` is the inverse.
        """
        out: dict[str, object] = {"error": self.code, "message": self.message}
        if self.field is not None:
            out["field"] = self.field
            # JSON cannot represent NaN or infinity.
            plain = isinstance(self.value, str | int | None) or (
                isinstance(self.value, float) and math.isfinite(self.value)
            )
            out["value"] = self.value if plain else str(self.value)
        if self.remedy is not None:
            out["remedy"] = self.remedy
        if commands := get_commands(self.remedy):
            out["commands"] = list(commands)
        if self.connection_problem is not None:
            out["connection_problem"] = str(self.connection_problem)
        return out

    def _serialize_findings(self, findings: Sequence[Finding]) -> dict[str, object]:
        """Serialize findings, with their commands in a separate list.

        `list_findings` joins them again.
        """
        commands = dict.fromkeys(
            (*get_commands(self.remedy), *(line for finding in findings for line in finding.commands))
        )
        return {"findings": [finding.as_dict(commands=False) for finding in findings], "commands": list(commands)}


@contextmanager
def report_completed(steps: Sequence[str]) -> Iterator[None]:
    """Start the message of any error with the irreversible steps that are done. The block can add to `steps`."""
    try:
        yield
    except ShardliftError as error:
        if steps:
            error.message = f"{'; '.join(steps)}, but then: {error.message}"
        raise


class UsageError(ShardliftError):
    """The request is invalid, for example because a value is out of range."""

    code = "usage"
    exit_code = 2


def parse_value[Value](parse: Callable[[str], Value], text: str, field: str) -> Value:
    """Apply a parser from `model.values`. Raises UsageError, naming the field, if the value is invalid."""
    try:
        return parse(text)
    except InvalidValueError as error:
        raise make_usage_error(error, field, text) from None


def make_usage_error(error: InvalidValueError, field: str, value: object) -> UsageError:
    """Convert a parsing error from `model.values` to a UsageError."""
    return UsageError(f"{field}: {error.problem}", field=field, value=value, remedy=error.remedy)


class RefusedError(ShardliftError):
    """The request is valid, but a rule or the task's state blocks it. `findings` lists the rules' results."""

    code = "refused"
    exit_code = 3

    def __init__(self, message: str, findings: tuple[Finding, ...] = (), *, remedy: str | None = None) -> None:
        super().__init__(message, remedy=remedy)
        self.findings = findings

    def as_dict(self) -> dict[str, object]:
        return super().as_dict() | self._serialize_findings(self.findings)


class NotPermittedError(ShardliftError):
    """The caller does not have the required permission."""

    code = "not_permitted"


class NotFoundError(ShardliftError):
    """There is no such cluster, image, project, node or task."""

    code = "not_found"
    exit_code = 4


class BusyError(ShardliftError):
    """A conflicting operation is in progress. The message identifies it."""

    code = "busy"
    exit_code = 5
    findings: tuple[Finding, ...] = ()  # for checks, whose clients read `ok` and `findings` in every response

    def as_dict(self) -> dict[str, object]:
        return super().as_dict() | ({"ok": False, **self._serialize_findings(self.findings)} if self.findings else {})


class FencedError(ShardliftError):
    """This process lost its cluster lease. It stops immediately, because another process may have taken over."""

    code = "fenced"


class EngineError(ShardliftError):
    """The cluster's REST API did not respond, or rejected a request.

    `status` is the HTTP status, or None if there was no response. `types` are the engine's names for the error and its
    causes, such as `cluster_block_exception`. Test those instead of the message, which can quote any name.
    """

    code = "engine"

    def __init__(
        self,
        message: str,
        *,
        status: int | None = None,
        remedy: str | None = None,
        problem: ConnectionProblem | None = None,
        types: Collection[str] = (),
    ) -> None:
        super().__init__(message, remedy=remedy)
        self.connection_problem = problem
        self.status = status
        self.types = frozenset(types)

    @property
    def is_retryable(self) -> bool:
        """Whether a retry may succeed, because there was no response or the node was failing or busy."""
        return is_retryable(self.status)


def is_retryable(status: int | None) -> bool:
    """Return whether a request that failed with this HTTP status may succeed later. None means no response."""
    return status is None or status >= HTTPStatus.INTERNAL_SERVER_ERROR or status == HTTPStatus.TOO_MANY_REQUESTS


class SameNameError(EngineError):
    """Several nodes have the same name. Shardlift identifies nodes by name, so it cannot manage this cluster."""

    def __init__(self, name: str, addresses: Sequence[str]) -> None:
        super().__init__(
            f"several nodes are named {name}: those at {', '.join(addresses)}",
            remedy="give each node its own node.name, and restart it",
        )


class UnresponsiveMemberError(EngineError):
    """A node is in the cluster, but is not responding. It may only be slow."""

    def __init__(self, names: Sequence[str]) -> None:
        super().__init__(
            f"{', '.join(names)} {'is' if len(names) == 1 else 'are'} in the cluster, but not responding",
            status=HTTPStatus.GATEWAY_TIMEOUT.value,
            remedy="check the node's load, garbage collection and log; restart it if it hangs; then try again",
        )
        self.names = frozenset(names)
        self.wait_reason = f"a response: {self.message}"


class DriverError(ShardliftError):
    """A host operation failed, such as writing a file, starting a process or unpacking an archive.

    If `host` is given, the message starts with it. `cause` is the rest, which several hosts can have in common.
    """

    code = "driver"

    def __init__(
        self, cause: str, *, host: str = "", field: str | None = None, value: object = None, remedy: str | None = None
    ) -> None:
        super().__init__(f"{host}: {cause}" if host else cause, field=field, value=value, remedy=remedy)
        self.cause = cause


class HookError(ShardliftError):
    """A call to the cluster's load balancer failed. The node may still be receiving client requests.

    `output`: the last lines that a hook's program has printed, which only the owner may see.
    """

    code = "hook"
    output: tuple[str, ...] = ()


_KINDS = {kind.code: kind for kind in (UsageError, NotFoundError, BusyError, FencedError, DriverError, HookError)}
_KINDS["master_key"] = UsageError  # an unusable master key has the same exit code as an invalid setting


def deserialize_error(
    document: Mapping[str, Any], default_type: type[ShardliftError] = ShardliftError
) -> ShardliftError:
    """Deserialize an error from the output of `as_dict`.

    An error of an unknown kind becomes an instance of `default_type`, and keeps its code.
    """
    error = _create_error(document, default_type)
    error.connection_problem = next(
        (known for known in ConnectionProblem if known == document.get("connection_problem")), None
    )
    return error


def _create_error(document: Mapping[str, Any], default_type: type[ShardliftError]) -> ShardliftError:
    message = str(document["message"])
    remedy = document.get("remedy")
    if remedy is not None:
        remedy = Remedy(remedy, (line for line in document.get("commands") or () if line in remedy))
    if document.get("error") == RefusedError.code:
        return RefusedError(message, _parse_findings(document), remedy=remedy)
    kind = _KINDS.get(str(document.get("error")), default_type)
    field = document.get("field")
    error = kind(message, field=None if field is None else str(field), value=document.get("value"), remedy=remedy)
    error.code = str(document.get("error") or kind.code)
    if isinstance(error, BusyError):
        error.findings = _parse_findings(document)
    return error


def _parse_findings(document: Mapping[str, object]) -> tuple[Finding, ...]:
    return tuple(map(Finding.from_dict, list_findings(document)))
