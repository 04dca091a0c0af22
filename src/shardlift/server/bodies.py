"""Parsing and validation of JSON request bodies."""

import difflib
import json
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any, get_args

from pydantic import BaseModel, ValidationError

from shardlift.errors import UsageError
from shardlift.model.values import InvalidValueError
from shardlift.server.errors import BAD_AGENCY, BAD_PARAMETER, NULL_BODY, ApiError, quote_client_value

_FIELDS_DEPTH = 3  # policy, gates, heap_percent
_SIMILARITY_MIN = 0.8
_NAME_MAX = 32  # comparing long names is slow


def parse_json_body(body: bytes) -> dict[str, Any] | None:
    """Parse the body as a JSON object, dropping null values. Return None if it is empty or `null`.

    Raises ApiError (400 CSS.0001) if the body is not a JSON object. Raises UsageError, with the field name, for a value
    that Python's parser accepts but JSON cannot represent.
    """
    if not body.strip():
        return None
    try:
        value = json.loads(body)
        invalid = None if _is_json_serializable(value) else _find_invalid_field("body", value)
    except (ValueError, RecursionError) as error:
        reason = "nested too deeply" if isinstance(error, RecursionError) else str(error)
        raise ApiError(BAD_PARAMETER, f"The body is not JSON: {reason}.") from None
    if invalid is not None:
        raise UsageError(
            f"{invalid[0]}: JSON cannot represent {quote_client_value(invalid[1])}",
            field=invalid[0],
            remedy="send finite numbers and valid Unicode characters",
        )
    if value is None:
        return None
    if not isinstance(value, dict):
        raise ApiError(BAD_PARAMETER, f"The body must be a JSON object, got {quote_client_value(value)}.")
    return {key: item for key, item in value.items() if item is not None}


def _is_json_serializable(value: object) -> bool:
    """Return whether the value is valid JSON, which excludes NaN, infinities and lone surrogates."""
    try:
        json.dumps(value, ensure_ascii=False, allow_nan=False).encode()
    except ValueError:
        return False
    return True


def _find_invalid_field(field: str, value: object) -> tuple[str, object]:
    """Return the name and value of the field that cannot be represented in JSON.

    The search goes only as deep as the request schemas do, which bounds the cost of a deeply nested body.
    """
    for _ in range(_FIELDS_DEPTH):
        fields = value.items() if isinstance(value, dict) else ()
        invalid = next(
            ((key, item) for key, item in fields if _is_json_serializable(key) and not _is_json_serializable(item)),
            None,
        )
        if invalid is None:
            break
        field, value = invalid
    return field, value


def parse_css_body[Model: BaseModel](model: type[Model], body: bytes, *, required: bool = True) -> Model:
    """Parse and validate a CSS API request body. Raises ApiError (400)."""
    value = parse_json_body(body)
    if value is None and required:
        raise ApiError(NULL_BODY)
    try:
        return model.model_validate(value or {})
    except ValidationError as error:
        raise make_css_validation_error(error.errors()) from None


def make_css_validation_error(errors: Iterable[Mapping[str, Any]]) -> ApiError:
    """Convert validation errors to a CSS API error: CSS.5130 for an invalid agency, otherwise CSS.0001."""
    agency_first = sorted(errors, key=lambda error: error["loc"][-1:] != ("agency",) or error["type"] == "missing")
    field, problem = describe_first_error(agency_first)
    return ApiError(BAD_AGENCY if field == "agency" else BAD_PARAMETER, problem)


def parse_native_body[Model: BaseModel](model: type[Model], body: bytes) -> Model:
    """Parse and validate a native API request body. Raises UsageError with the invalid field."""
    try:
        return model.model_validate(parse_json_body(body) or {})
    except ValidationError as error:
        if unknown := next((entry["loc"] for entry in error.errors() if entry["type"] == "extra_forbidden"), None):
            raise make_unknown_field_error(str(unknown[-1]), _list_field_paths(model)) from None
        field, problem = describe_first_error(error.errors())
        cause = error.errors()[0].get("ctx", {}).get("error")
        if isinstance(cause, InvalidValueError):  # its message already includes the value, unless that is secret
            raise UsageError(f"{field}: {cause.problem}", field=field, remedy=cause.remedy) from None
        raise UsageError(problem, field=field) from None


def make_unknown_field_error(name: str, known: Iterable[str] = (), noun: str = "field") -> UsageError:
    """Build the error for a name that a request does not have. `known` has dotted paths, such as `policy.canary`."""
    paths = {path.rpartition(".")[2]: path for path in known}
    similar = difflib.get_close_matches(name[:_NAME_MAX], paths, 1, _SIMILARITY_MIN)
    return UsageError(
        f"{quote_client_value(name)} is not a {noun} of this request",
        field=name,
        remedy=f"use {paths[similar[0]]}" if similar else "remove it; /docs describes each request",
    )


def _list_field_paths(model: type[BaseModel]) -> Iterator[str]:
    for name, field in model.model_fields.items():
        for kind in (field.annotation, *get_args(field.annotation)):
            if isinstance(kind, type) and issubclass(kind, BaseModel):
                yield from (f"{name}.{path}" for path in _list_field_paths(kind))
        yield name


def describe_first_error(errors: Sequence[Mapping[str, Any]]) -> tuple[str, str]:
    """Return the field name and a message for the first validation error."""
    problem = errors[0]
    field = str(problem["loc"][-1]) if problem["loc"] else "body"
    if problem["type"] == "missing":
        return field, f"{field} is required."
    reason = str(problem["msg"]).removeprefix("Value error, ")
    reason = reason[:1].lower() + reason[1:]
    return field, f"{field}: {reason}, got {quote_client_value(problem.get('input'))}."
