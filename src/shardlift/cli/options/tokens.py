"""Parsing of API keys and tokens from files and environment variables."""

import base64
import json
import re
from typing import Any

from shardlift.config.text_files import decode_text, parse_secret
from shardlift.errors import UsageError

_HEADER_SAFE = re.compile(r"[!-~]+")  # valid header characters, excluding spaces


def parse_api_key(content: bytes, file: str, field: str) -> str:
    """Return the encoded API key. `content` can also be the response of `POST /_security/api_key`, or `id:api_key`."""
    response = _parse_json_object(content, file, field)
    if response is None:
        key = parse_bearer_token(content, file, field)
    elif isinstance(response.get("encoded"), str):
        return _validate_header_value(response["encoded"], file, field)
    elif {"id", "api_key"} <= response.keys():
        key = f"{response['id']}:{response['api_key']}"
    else:
        raise _make_secret_error(file, field, "it is JSON without `encoded`, or `id` and `api_key`")
    if key.startswith(":") or key.endswith(":"):
        raise _make_secret_error(file, field, "its ID or its key is empty")
    return base64.b64encode(key.encode()).decode() if ":" in key else key


def parse_bearer_token(content: bytes, file: str, field: str) -> str:
    """Return a token, which must have no quotes and no `Bearer` prefix."""
    secret = parse_secret(content, file, field)
    if secret.startswith(("{", '"', "'")):
        raise _make_secret_error(file, field, "it is JSON or in quotes")
    return _validate_header_value(secret, file, field)


def _parse_json_object(content: bytes, file: str, field: str) -> dict[str, Any] | None:
    try:
        parsed = json.loads(decode_text(content))
    except json.JSONDecodeError as error:
        if error.doc.lstrip().startswith("{"):
            raise _make_secret_error(file, field, f"it has invalid JSON on line {error.lineno}") from None
        return None
    except ValueError:
        return None
    except RecursionError:  # JSON, but too deeply nested to be an engine response
        return {}
    return parsed if isinstance(parsed, dict) else None


def _validate_header_value(text: str, file: str, field: str) -> str:
    secret = text.strip()
    if not _HEADER_SAFE.fullmatch(secret):
        raise _make_secret_error(file, field, "it contains spaces or invalid characters" if secret else "it is empty")
    return secret


def _make_secret_error(file: str, field: str, reason: str) -> UsageError:
    return UsageError(
        f"{file} has no usable secret: {reason}", field=field, value=file, remedy="put only the secret in the file"
    )
