"""Formatting of the REST requests that remedies suggest.

Each request can be sent without editing, and a destructive request comes with a warning about what it deletes. If a
remedy offers alternatives, they are separated by "or", and a destructive one comes last.
"""

from collections.abc import Iterator, Mapping, Sequence
from itertools import islice
from urllib.parse import quote

from shardlift.messages.formatting import pluralize
from shardlift.messages.quoting import request
from shardlift.messages.remedy import advise
from shardlift.model import ClusterSettings, Observation, ObservedIndex

_LAYERS = ("persistent", "transient")
_PATH_MAX = 2000  # the engines limit the request line to 4 kB


def format_settings_update(settings: ClusterSettings, values: Mapping[str, str | int]) -> str:
    """Format a request that applies the given cluster settings.

    Settings are written as persistent unless they already have a transient value. In that case the transient value is
    updated, because it would override a persistent one.
    """
    layers: dict[str, dict[str, str | int]] = {}
    for key, value in values.items():
        layers.setdefault("transient" if key in settings.transient else "persistent", {})[key] = value
    return request("PUT _cluster/settings", body=layers)


def format_settings_reset(settings: ClusterSettings, neutral: Mapping[str, str | int]) -> str:
    """Format a request that resets the given cluster settings, so that they impose no restrictions.

    Both the transient and the persistent value are removed, because a transient value may hide a persistent one. A
    value from a configuration file cannot be removed, so it is overridden with the unrestricted value given in
    `neutral`.
    """
    return request("PUT _cluster/settings", body=build_settings_reset_body(settings, neutral))


def build_settings_reset_body(
    settings: ClusterSettings, neutral: Mapping[str, str | int]
) -> dict[str, dict[str, str | int | None]]:
    """Build the request body for `format_settings_reset`."""
    layers: dict[str, dict[str, str | int | None]] = {}
    for key, value in neutral.items():
        set_layers = [name for name in _LAYERS if key in settings.get_layer(name)]
        for name in set_layers or ["persistent"]:
            layers.setdefault(name, {})[key] = None if set_layers else value
    return layers


def iter_index_updates(names: Sequence[str], values: Mapping[str, str | int | None]) -> Iterator[str]:
    """Yield as few requests as possible that update the settings of all given indices. None removes a setting."""
    part: list[str] = []
    length = 0
    for name in names:
        name_length = len(quote(name, safe="", errors="surrogatepass")) + 1
        if part and length + name_length > _PATH_MAX:
            yield _format_put_settings(part, values)
            part, length = [], 0
        part.append(name)
        length += name_length
    yield _format_put_settings(part, values)


def _format_put_settings(names: Sequence[str], values: Mapping[str, str | int | None]) -> str:
    return request("PUT " + ",".join(["{}"] * len(names)) + "/_settings", *names, body=dict(values))


def format_index_update(names: Sequence[str], values: Mapping[str, str | int | None]) -> str:
    """Format one request that updates the settings of as many of the given indices as fit in the URL."""
    first, *others = islice(iter_index_updates(names, values), 2)
    return advise("{} (run the check again to get the request for the remaining indices)", first) if others else first


def format_replica_update(index: ObservedIndex, replicas: int) -> str:
    """Format a request that sets the number of replicas that the index requires."""
    if not index.has_auto_expand_replicas:
        return format_index_update([index.name], {"index.number_of_replicas": replicas})
    most = index.settings["index.auto_expand_replicas"].partition("-")[2]
    return format_index_update([index.name], {"index.auto_expand_replicas": f"{replicas}-{most}"})


def format_replica_removal(index: ObservedIndex, replicas: int) -> str:
    """Format a request that removes started replicas from an index, with a warning about what it deletes."""
    lost = f"all but {pluralize(replicas, 'replica')} of each shard" if replicas else "all replicas"
    when = " while no node can hold them" if index.has_auto_expand_replicas else ""
    risk = "" if replicas else ": a single disk failure would then lose data"
    return advise("{}, which deletes {}{}{}", format_replica_update(index, replicas), lost, when, risk)


def format_index_deletion(name: str) -> str:
    """Format a request that deletes an index, with a warning about the data loss."""
    return advise("{}, which deletes all its documents", request("DELETE {}", name))


def format_snapshot_request(observation: Observation, repository: str, name: str) -> str:
    """Return the request for a snapshot of all indices. It waits for the end, but a timeout does not cancel it."""
    body = {"indices": "*", "expand_wildcards": "all" if observation.has_closed_shards else "open"}
    return request("PUT _snapshot/{}/{}?wait_for_completion=true", repository, name, body=body)
