"""Reads the cluster, node and index defaults of the engines in the sandbox."""

from collections.abc import Awaitable, Callable, Mapping, Sequence

from shardlift.comparison.defaults import is_comparable, list_changed_defaults
from shardlift.comparison.sandbox.client import is_success
from shardlift.engine.parsers import parse_file_settings, parse_setting_values
from shardlift.errors import DriverError
from shardlift.model import Image, Observation
from shardlift.model.comparison import Reply, Request
from shardlift.model.defaults import ChangedDefault

RequestSender = Callable[[Sequence[Request]], Awaitable[list[Reply]]]

_INDEX = "shardlift-defaults"
_WITH_DEFAULTS = "include_defaults=true&flat_settings=true"
_REQUESTS = (
    # This empty template takes precedence over the cluster's templates, which would hide the defaults.
    Request("PUT", f"/_index_template/{_INDEX}", {"index_patterns": [_INDEX], "priority": 2**63 - 1}),
    Request("PUT", f"/{_INDEX}"),
    Request("GET", f"/_cluster/settings?{_WITH_DEFAULTS}"),
    Request("GET", "/_nodes/_local/settings?flat_settings=true"),
    Request("GET", f"/{_INDEX}/_settings?{_WITH_DEFAULTS}"),
    Request("DELETE", f"/{_INDEX}"),
    Request("DELETE", f"/_index_template/{_INDEX}"),
)
_STORED_DEFAULTS = ("index.number_of_shards", "index.number_of_replicas")  # the engine writes these to each new index


async def fetch_defaults(send_all: RequestSender) -> dict[str, str] | None:
    """Return the comparable defaults of a disposable node, or None if it does not report all of them.

    This temporarily creates an index, so it must never run on the operator's cluster.
    """
    replies = await send_all(_REQUESTS)
    reads = [reply for request, reply in zip(_REQUESTS, replies, strict=True) if request.method == "GET"]
    if not all(map(is_success, reads)):
        return None
    cluster, nodes, indices = (reply.body for reply in reads)
    try:
        stored = {setting: indices[_INDEX]["settings"][setting] for setting in _STORED_DEFAULTS}
        values = parse_setting_values(cluster["defaults"] | indices[_INDEX]["defaults"] | stored)
    except KeyError:
        return None
    configured = parse_file_settings(nodes)  # the engine reports its own configuration as defaults
    return {key: value for key, value in values.items() if key not in configured and is_comparable(key, value)}


async def fetch_changed_defaults(
    send_all: RequestSender, old: Mapping[str, str] | None, observation: Observation, target: Image
) -> tuple[ChangedDefault, ...] | None:
    """Compare the running target's defaults with `old`. Return None if either version did not report them."""
    if old is None:
        return None
    try:
        new = await fetch_defaults(send_all)
    except DriverError:  # the target is not running; the other results remain valid
        return None
    return None if new is None else list_changed_defaults(old, new, observation, target)
