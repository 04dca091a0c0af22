"""The causes of failed policies, and of failed attempts to read them, as safe text."""

import json
from contextlib import suppress
from http import HTTPStatus

from shardlift.engine.failures import format_engine_error
from shardlift.errors import EngineError
from shardlift.model.lifecycle import ReadFailure


def format_policy_failure(info: object) -> str:
    """Format the error that a policy has recorded, which is an exception, its JSON text, a message or None."""
    if isinstance(info, str):
        with suppress(ValueError, RecursionError):
            info = json.loads(info)
    return format_engine_error({"error": info}, "")


def describe_read_failure(error: EngineError) -> ReadFailure:
    return ReadFailure(error.message, is_denied=error.status == HTTPStatus.FORBIDDEN)
