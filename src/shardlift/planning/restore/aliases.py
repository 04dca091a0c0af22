"""Selection of the saved aliases to add after a restore. An existing alias's write index never changes."""

from collections.abc import Collection, Iterator, Mapping
from dataclasses import dataclass

from shardlift.messages.formatting import format_names
from shardlift.messages.quoting import quote_name, request
from shardlift.model.cluster_objects import Body, ClusterObjects
from shardlift.model.restore import MissingDependency

_WRITES = "is_write_index"


@dataclass(frozen=True, slots=True)
class AliasChange:
    """The actions of one `POST _aliases` request."""

    alias: str
    actions: tuple[Body, ...]

    def as_request(self) -> str:
        return request("POST _aliases", body={"actions": [*self.actions]})


def plan_aliases(
    restored: Collection[str], saved: ClusterObjects, target: ClusterObjects
) -> Iterator[AliasChange | MissingDependency]:
    """Plan the addition of saved aliases that the restored indices and data streams lack.

    Yield an `AliasChange` for each alias that can be added safely, and a `MissingDependency` with the reason for each
    other alias.
    """
    missing: dict[str, dict[str, Body | None]] = {}
    for owner in restored:
        for alias, definition in saved.aliases.get(owner, {}).items():
            if alias not in target.aliases.get(owner, {}):
                missing.setdefault(alias, {})[owner] = definition
    current_members = target.group_by_alias()
    saved_members = saved.group_by_alias()
    for alias, owners in sorted(missing.items()):
        current = current_members.get(alias, {})
        change = AliasChange(alias, tuple(_iter_alias_actions(alias, owners, current)))
        add = change.as_request()
        if alias in target.indices or alias in target.data_streams:
            reason = "an index or data stream has this name; a client may have created it by writing to the alias"
            yield MissingDependency("alias", alias, reason, "copy its documents elsewhere and delete it, then " + add)
        elif current and current.keys().isdisjoint(saved_members[alias]):
            reason = (
                f"it now points to {format_names([*map(quote_name, current)])}, "
                "so searches could return documents twice"
            )
            yield MissingDependency("alias", alias, reason, "to search both, " + add)
        elif None in owners.values() or None in current.values():
            reason = "Shardlift could not read its filter, routing and write index"
            yield MissingDependency("alias", alias, reason, "add those options if it had any, then " + add)
        else:
            yield change


def _iter_alias_actions(
    alias: str, owners: Mapping[str, Body | None], current: Mapping[str, Body | None]
) -> Iterator[Body]:
    members = {owner: definition or {} for owner, definition in current.items()}
    has_write_index = any(options.get(_WRITES) for options in members.values())
    if len(members) == 1 and _WRITES not in next(iter(members.values())):
        # The only index of an alias is its write index, but only until the alias has a second one.
        ((owner, definition),) = members.items()
        yield {"add": {"index": owner, "alias": alias, **definition, _WRITES: True}}
        has_write_index = True
    for owner, saved in owners.items():
        yield {
            "add": {"index": owner, "alias": alias, **(saved or {}), **({_WRITES: False} if has_write_index else {})}
        }
