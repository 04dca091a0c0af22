"""API error responses: the CSS error codes, and the mapping from Shardlift's exceptions to them.

Every error body has the four keys that different client versions read: `error_code`, `error_msg`, `errCode` and
`externalMessage`. The native API adds `error`, `message`, `field`, `value`, `remedy` and `findings`.
"""

import json
from collections.abc import Mapping
from dataclasses import dataclass
from http import HTTPStatus

from fastapi.responses import JSONResponse

from shardlift.access.agencies import AgencyDeniedError, AgencyNameError
from shardlift.errors import (
    BusyError,
    DriverError,
    EngineError,
    FencedError,
    HookError,
    NotFoundError,
    NotPermittedError,
    RefusedError,
    ShardliftError,
    UsageError,
)
from shardlift.model import Finding, Severity
from shardlift.service.tasks.upgrade_types import NoHostAccessError


@dataclass(frozen=True, slots=True)
class ErrorSpec:
    """The HTTP status, error code and message of a CSS API error."""

    status: int
    code: str
    text: str


BAD_PARAMETER = ErrorSpec(400, "CSS.0001", "Incorrect parameters.")
SERVER_ERROR = ErrorSpec(500, "CSS.0005", "Server error.")
NULL_BODY = ErrorSpec(400, "CSS.0006", "The request is null. Enter the request parameters.")
NOT_PERMITTED = ErrorSpec(403, "CSS.0010", "The request was rejected because the operation is not authorized.")
BUSY = ErrorSpec(
    409, "CSS.0011", "This operation cannot be performed because another operation is being performed on the cluster."
)
NO_ACCESS = ErrorSpec(403, "CSS.0015", "No resources are found or the access is denied.")
NOT_FOUND = ErrorSpec(404, "CSS.0016", "Resource not found.")
TOO_FEW_NODES = ErrorSpec(400, "CSS.0074", "The cluster must have at least 3 data nodes.")
BAD_NODE_TYPE = ErrorSpec(400, "CSS.0076", "Invalid node role type.")
NOT_UPGRADABLE = ErrorSpec(400, "CSS.0078", "The cluster is in a status that does not support upgrade.")
CHECK_FAILED = ErrorSpec(412, "CSS.0078", "The cluster is in a status that does not support upgrade.")
NO_TASK = ErrorSpec(400, "CSS.0082", "The record does not exist.")
NOT_BACKED_UP = ErrorSpec(400, "CSS.0083", "Some indexes are not backed up.")
NOT_RETRYABLE = ErrorSpec(400, "CSS.5090", "In this status, the current operation is not allowed.")
BAD_AGENCY = ErrorSpec(400, "CSS.5130", "Invalid agency name.")
UNSUPPORTED = ErrorSpec(400, "CSS.5140", "The cluster does not support this operation.")
BAD_AZ = ErrorSpec(400, "CSS.5011", "Invalid AZ.")
UNKNOWN_AZ = ErrorSpec(404, "CSS.5012", "The region or AZ does not exist.")
NO_VPC_ENDPOINT = ErrorSpec(400, "CSS.5182", "The VPC endpoint service is not enabled.")
NO_NODE = ErrorSpec(404, "CSS.0022", "The instance does not exist or has been deleted.")
UNAUTHENTICATED = ErrorSpec(401, "APIGW.0301", "Incorrect IAM authentication information.")
BODY_TOO_LARGE = ErrorSpec(413, "CSS.0001", "Incorrect parameters.")
# The CSS gateway returns this code with a 404, but that would make Terraform forget an existing resource.
NO_SUCH_CALL = ErrorSpec(400, "APIGW.0101", "Shardlift does not support this call.")
WRONG_METHOD = ErrorSpec(405, "CSS.0001", "Incorrect parameters.")

# Rules that have their own CSS error code; all others map to CHECK_FAILED. The first blocking rule listed here wins: if
# a node is down, the cluster also has too few nodes, but that is not what the operator must fix.
_ERROR_BY_RULE = {
    "nodes_present": CHECK_FAILED,
    "data_nodes_minimum": TOO_FEW_NODES,
    "indices_backed_up": NOT_BACKED_UP,
}
_TRUNCATE_KEEP_CHARS = 2000
_VALUE_MAX_CHARS = 200


class ApiError(Exception):
    """An API error response. `detail` is appended to the standard message; `extra` adds native API keys."""

    def __init__(self, spec: ErrorSpec, detail: str = "", extra: Mapping[str, object] | None = None) -> None:
        super().__init__(f"{spec.status} {spec.code} {detail}")
        self.spec = spec
        self.detail = detail
        self.extra = extra or {}

    def to_dict(self) -> dict[str, object]:
        text = f"{self.spec.text} {self.detail}".strip()
        return {
            **self.extra,
            "error_code": self.spec.code,
            "error_msg": text,
            "errCode": self.spec.code,
            "externalMessage": f"{self.spec.code} : {text}",
        }

    def to_response(self) -> JSONResponse:
        return JSONResponse(self.to_dict(), status_code=self.spec.status)


def quote_client_value(value: object) -> str:
    """Quote a client-supplied value for a message, as one ASCII line truncated to 200 characters."""
    try:
        text = json.dumps(value)
    except TypeError, ValueError:
        text = f"a value of type {type(value).__name__}"
    return text if len(text) <= _VALUE_MAX_CHARS else text[:_VALUE_MAX_CHARS] + "..."


# The CSS API error and the native API status for each exception type.
_ERROR_MAPPING: tuple[tuple[type[ShardliftError], ErrorSpec, HTTPStatus], ...] = (
    (RefusedError, NOT_UPGRADABLE, HTTPStatus.PRECONDITION_FAILED),
    (BusyError, BUSY, HTTPStatus.CONFLICT),
    (FencedError, BUSY, HTTPStatus.CONFLICT),
    (NotFoundError, NO_ACCESS, HTTPStatus.NOT_FOUND),
    (AgencyNameError, BAD_AGENCY, HTTPStatus.BAD_REQUEST),
    (AgencyDeniedError, NOT_PERMITTED, HTTPStatus.FORBIDDEN),
    (NotPermittedError, NOT_PERMITTED, HTTPStatus.FORBIDDEN),
    (UsageError, BAD_PARAMETER, HTTPStatus.BAD_REQUEST),
    (EngineError, NOT_UPGRADABLE, HTTPStatus.BAD_GATEWAY),  # the request is fine, but the cluster is not
    (DriverError, SERVER_ERROR, HTTPStatus.BAD_GATEWAY),
    (HookError, SERVER_ERROR, HTTPStatus.BAD_GATEWAY),
    (ShardliftError, SERVER_ERROR, HTTPStatus.INTERNAL_SERVER_ERROR),
)


def to_css_error(error: ShardliftError) -> ApiError:
    """Convert a Shardlift exception to a CSS API error."""
    if isinstance(error, RefusedError):
        return _convert_refused_error(error)
    row = next(row for kind, row, _ in _ERROR_MAPPING if isinstance(error, kind))
    if isinstance(error, NoHostAccessError):
        row = UNSUPPORTED
    text = _format_error(error)
    details = {NO_ACCESS: "", BAD_AGENCY: f"agency: {text}", NOT_PERMITTED: text[:1].upper() + text[1:]}
    return ApiError(row, details.get(row, text))


def to_native_error(error: ShardliftError) -> ApiError:
    """Convert a Shardlift exception to a native API error, with a conventional HTTP status and extra keys."""
    status = next(status for kind, _, status in _ERROR_MAPPING if isinstance(error, kind))
    spec = NOT_FOUND if isinstance(error, NotFoundError) else to_css_error(error).spec
    extra = error.as_dict()
    detail = _format_error(error)
    if isinstance(error, UsageError | NotFoundError):  # these echo client input
        extra |= {name: _truncate_middle(text) for name, text in extra.items() if isinstance(text, str)}
        detail = _truncate_middle(detail)
    return ApiError(ErrorSpec(int(status), spec.code, spec.text), detail, extra)


def _truncate_middle(text: str) -> str:
    return (
        text
        if len(text) <= 2 * _TRUNCATE_KEEP_CHARS
        else f"{text[:_TRUNCATE_KEEP_CHARS]} ... {text[-_TRUNCATE_KEEP_CHARS:]}"
    )


def _convert_refused_error(error: RefusedError) -> ApiError:
    blocking = [finding for finding in error.findings if finding.severity is Severity.BLOCK]
    if not blocking:
        return ApiError(NOT_UPGRADABLE, _format_error(error))
    rules = {finding.rule for finding in blocking}
    deciding = next((rule for rule in _ERROR_BY_RULE if rule in rules), blocking[0].rule)
    first = sorted(blocking, key=lambda finding: finding.rule != deciding)
    return ApiError(_ERROR_BY_RULE.get(deciding, CHECK_FAILED), " ".join(_format_finding(finding) for finding in first))


def _format_finding(finding: Finding) -> str:
    evidence = f" ({finding.evidence})" if finding.evidence else ""
    text = f"{finding.rule}: {finding.subject}: {finding.reason}{evidence}".rstrip(".") + "."
    return f"{text} {_format_remedy(finding.remedy)}".strip()


def _format_error(error: ShardliftError) -> str:
    """Format an error's message and remedy as sentences."""
    return f"{add_final_period(error.message)} {_format_remedy(error.remedy or '')}".strip()


def add_final_period(text: str) -> str:
    """Append a period unless the text already ends a sentence.

    The first letter is left unchanged, because the text may start with a field name.
    """
    text = text.strip()
    return text if not text or text.endswith((".", "!", "?")) else text + "."


def _format_remedy(text: str) -> str:
    """Format a remedy as a sentence, capitalized unless it starts with a command or a path."""
    return add_final_period(text[:1].upper() + text[1:] if text.split(" ", 1)[0].isalpha() else text)
