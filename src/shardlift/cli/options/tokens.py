"""Parsing of API keys and tokens as the engines issue them: bare, with a scheme prefix, or in a JSON response."""

from __future__ import annotations

import base64
import json
import re
from typing import Any

from shardlift.config.reading import secret_of, text_of
from shardlift.errors import UsageError

_TYPE = re.compile(r"(?:authorization: *)?(?:apikey|bearer) +", re.IGNORECASE)
_SENDABLE = re.compile(r"[!-~]+")  # valid header characters, excluding spaces


def api_key_of(content: bytes, file: str, field: str) -> str:
    """Return the encoded API key. `content` can also be the response of `POST /_security/api_key`, or `id:api_key`."""
    answer = _answer(content, file, field)
    if answer is None:
        key = _bare(content, file, field)
    elif isinstance(answer.get("encoded"), str):
        return _sendable(answer["encoded"], file, field)
    elif {"id", "api_key"} <= answer.keys():
        key = f"{answer['id']}:{answer['api_key']}"
    else:
        raise _unusable(file, field, "it is JSON without `encoded`, or `id` and `api_key`")
    return base64.b64encode(key.encode()).decode() if ":" in key else key


def token_of(content: bytes, file: str, field: str) -> str:
    """Return the bearer token. `content` can also be the JSON response of the request that created it."""
    answer = _answer(content, file, field)
    if answer is None:
        return _bare(content, file, field)
    inner = answer.get("token")
    token = answer.get("access_token") or (inner.get("value") if isinstance(inner, dict) else inner)
    if not isinstance(token, str):
        raise _unusable(file, field, "it is JSON without `access_token` or `token`")
    return _sendable(token, file, field)


def _answer(content: bytes, file: str, field: str) -> dict[str, Any] | None:
    try:
        found = json.loads(text_of(content))
    except json.JSONDecodeError as error:
        if error.doc.lstrip().startswith("{"):
            raise _unusable(file, field, f"it has invalid JSON on line {error.lineno}") from None
        return None
    except ValueError:
        return None
    except RecursionError:  # JSON, but too deeply nested to be an engine response
        return {}
    return found if isinstance(found, dict) else None


def _bare(content: bytes, file: str, field: str) -> str:
    secret = _TYPE.sub("", secret_of(content, file, field).strip("\"'"), count=1).strip("\"'")
    return _sendable(secret, file, field)


def _sendable(text: str, file: str, field: str) -> str:
    secret = text.strip()
    if not _SENDABLE.fullmatch(secret):
        raise _unusable(file, field, "it contains spaces or invalid characters" if secret else "it is empty")
    return secret


def _unusable(file: str, field: str, why: str) -> UsageError:
    return UsageError(
        f"{file} has no usable secret: {why}", field=field, value=file, remedy="put only the secret in the file"
    )
