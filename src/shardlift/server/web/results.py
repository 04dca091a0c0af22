"""Results that no later request could read again. They wait in memory, so that a reload repeats nothing."""

import secrets
import time
from typing import cast
from urllib.parse import urlencode

from starlette.responses import Response

from shardlift.cache import Cache
from shardlift.server.web.visitors import Visitor, redirect_after_change

_KEEP_S = 900.0


def redirect_to_result(visit: Visitor, path: str, result: object) -> Response:
    """Redirect to a page that shows the result, but only to this session."""
    key = secrets.token_hex(8)
    _get_cache(visit).put((visit.csrf, key), (result, time.monotonic() + _KEEP_S))
    return redirect_after_change(visit, f"{path}?{urlencode({'result': key})}")


def find_result[Result](visit: Visitor, kind: type[Result]) -> Result | None:
    """Return the result that the request's URL names, unless it has expired."""
    result, until_s = _get_cache(visit).get((visit.csrf, visit.request.query_params.get("result", ""))) or (None, 0)
    return result if isinstance(result, kind) and time.monotonic() < until_s else None


def _get_cache(visit: Visitor) -> Cache[tuple[str, str], tuple[object, float]]:
    return cast("Cache[tuple[str, str], tuple[object, float]]", visit.request.app.state.results)
