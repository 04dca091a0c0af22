"""The REST requests that remedies suggest. Each can be sent as is, and a destructive one states what it deletes.

In a remedy, "or" separates the alternatives, and a destructive alternative comes last.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from itertools import islice
from urllib.parse import quote

from shardlift.model import ClusterSettings, IndexSeen
from shardlift.text.printed import request
from shardlift.text.readable import counted
from shardlift.text.remedy import advise

_LAYERS = ("persistent", "transient")
_PATH_MAX = 2000  # the engines limit the request line to 4 kB


def change_settings(settings: ClusterSettings, values: Mapping[str, str | int]) -> str:
    """Format a request that applies the given cluster settings.

    A setting that has a transient value is updated there, because that value overrides a persistent one.
    """
    layers: dict[str, dict[str, str | int]] = {}
    for key, value in values.items():
        layers.setdefault("transient" if key in settings.transient else "persistent", {})[key] = value
    return request("PUT _cluster/settings", body=layers)


def lift_settings(settings: ClusterSettings, neutral: Mapping[str, str | int]) -> str:
    """Format a request that lifts the restrictions of the given cluster settings.

    Each setting is removed from both layers, because a transient value may hide a persistent one. A value from a
    configuration file cannot be removed, so it is overridden with its `neutral` value.
    """
    return request("PUT _cluster/settings", body=lifted(settings, neutral))


def lifted(settings: ClusterSettings, neutral: Mapping[str, str | int]) -> dict[str, dict[str, str | int | None]]:
    """Build the request body for `lift_settings`."""
    layers: dict[str, dict[str, str | int | None]] = {}
    for key, value in neutral.items():
        found = [name for name in _LAYERS if key in settings.layer(name)]
        for name in found or ["persistent"]:
            layers.setdefault(name, {})[key] = None if found else value
    return layers


def each_change(names: Sequence[str], values: Mapping[str, str | int | None]) -> Iterator[str]:
    """Yield as few requests as possible that update the settings of all given indices. None removes a setting."""
    part: list[str] = []
    length = 0
    for name in names:
        more = len(quote(name, safe="", errors="surrogatepass")) + 1
        if part and length + more > _PATH_MAX:
            yield _change(part, values)
            part, length = [], 0
        part.append(name)
        length += more
    yield _change(part, values)


def _change(names: Sequence[str], values: Mapping[str, str | int | None]) -> str:
    return request("PUT " + ",".join(["{}"] * len(names)) + "/_settings", *names, body=dict(values))


def change_indices(names: Sequence[str], values: Mapping[str, str | int | None]) -> str:
    """Format one request that updates the settings of as many of the given indices as fit in the URL."""
    first, *others = islice(each_change(names, values), 2)
    return advise("{} (run the check again to get the request for the remaining indices)", first) if others else first


def keep_replicas(index: IndexSeen, replicas: int) -> str:
    """Format a request that sets the number of replicas that the index requires."""
    if not index.expands:
        return change_indices([index.name], {"index.number_of_replicas": replicas})
    most = index.settings["index.auto_expand_replicas"].partition("-")[2]
    return change_indices([index.name], {"index.auto_expand_replicas": f"{replicas}-{most}"})


def drop_replicas(index: IndexSeen, replicas: int) -> str:
    """Format a request that removes started replicas from an index, with a warning about what it deletes."""
    lost = f"all but {counted(replicas, 'replica')} of each shard" if replicas else "all replicas"
    when = " while no node can hold them" if index.expands else ""
    risk = "" if replicas else ": a single disk failure would then lose data"
    return advise("{}, which deletes {}{}{}", keep_replicas(index, replicas), lost, when, risk)


def delete_index(name: str) -> str:
    """Format a request that deletes an index, with a warning about the data loss."""
    return advise("{}, which deletes all its documents", request("DELETE {}", name))
