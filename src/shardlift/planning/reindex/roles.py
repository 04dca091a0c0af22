"""Warnings about roles that cover an index, but not its rebuilt replacement.

Elasticsearch authorizes some requests on the concrete index, even if the client names an alias. OpenSearch's security
plugin extends the privileges on an alias to its indices, so its roles need no change.
"""

import fnmatch
from collections import defaultdict
from collections.abc import Collection, Iterator, Mapping
from functools import cache

from shardlift.messages.formatting import format_names
from shardlift.model import Finding, Rebuild, Version
from shardlift.model.index_roles import IndexGrant, IndexRoles
from shardlift.model.rebuilt_names import make_rebuilt_index_name
from shardlift.planning.rules.rule_input import warns

_RULE = "index_compatible"
_REQUESTS = "update by query, delete by query and requests that use a hit's _index"


def check_role_coverage(rebuilds: Collection[Rebuild], roles: IndexRoles, version: Version) -> Iterator[Finding]:
    """Yield a warning for each affected role. `version` rebuilds the indices."""
    # Privileges on a data stream cover all its backing indices.
    renamed = {rebuild.index: rebuild.new for rebuild in rebuilds if rebuild.new and rebuild.data_stream is None}
    if renamed and roles.read_error:
        yield warns(
            format_names(list(renamed)),
            reason="Shardlift cannot check whether your roles cover the new names of these indices",
            evidence=roles.read_error,
            remedy=f"before the rebuild, add names such as {min(renamed.values())} to each role and API key that "
            f"covers the old name; otherwise {_REQUESTS} fail",
            rule=_RULE,
        )
    for role, lost in _find_lost_grants(renamed, roles.grants).items():
        patterns = {
            make_rebuilt_index_name(name, version)
            for grant, indices in lost.items()
            for name in (indices if grant.pattern.startswith(("/", "*", "?")) else [grant.pattern])
        }
        old_names = sorted({name for indices in lost.values() for name in indices})
        is_certain = not all(grant.pattern.startswith("/") for grant in lost)
        is_built_in = any(grant.is_built_in for grant in lost)
        where = "in an additional role for its users" if is_built_in else "in this role"
        yield warns(
            f"role {role}",
            reason=f"a role {'does' if is_certain else 'may'} not cover the new names of rebuilt indices",
            evidence=format_names([f"{name} becomes {renamed[name]}" for name in old_names]),
            remedy=f"before the rebuild, grant the same privileges and filters on "
            f"{format_names(sorted(patterns))}, {where}; otherwise {_REQUESTS} fail",
            rule=_RULE,
        )


def _find_lost_grants(
    renamed: Mapping[str, str], grants: Collection[IndexGrant]
) -> dict[str, dict[IndexGrant, set[str]]]:
    """Return, for each role and grant, the indices on which the role would lose privileges."""
    old_names = {new: old for old, new in renamed.items()}

    @cache
    def match_pattern(pattern: str) -> tuple[frozenset[str], frozenset[str]]:
        """Return the indices that match before and after the rebuild. A regular expression may match any old name."""
        if pattern.startswith("/"):
            return frozenset(renamed), frozenset()
        before, after = (fnmatch.filter(names, pattern.replace("[", "[[]")) for names in (renamed, old_names))
        return frozenset(before), frozenset(old_names[name] for name in after)

    by_role = defaultdict[str, list[IndexGrant]](list)
    for grant in grants:
        if not (grant.is_built_in and grant.pattern.startswith("/")):  # those match all names without a leading dot
            by_role[grant.role].append(grant)
    lost = defaultdict[str, dict[IndexGrant, set[str]]](dict)
    for role, own in sorted(by_role.items()):
        for grant in own:
            covering = (other for other in own if "all" in other.privileges or grant.privileges <= other.privileges)
            before, _ = match_pattern(grant.pattern)
            if indices := set(before).difference(*(match_pattern(other.pattern)[1] for other in covering)):
                lost[role][grant] = indices
    return lost
