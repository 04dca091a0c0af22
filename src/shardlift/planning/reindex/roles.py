"""Warnings about roles that cover an index, but not its rebuilt replacement.

Elasticsearch authorizes some requests on the concrete index, even if the client names an alias. OpenSearch's security
plugin extends the privileges on an alias to its indices, so its roles lose none. `exposure` has the roles that gain.
"""

from collections import defaultdict
from collections.abc import Collection, Iterator, Mapping
from functools import cache

from shardlift.messages.formatting import format_names
from shardlift.model import EngineKind, Finding, Rebuild
from shardlift.model.index_roles import IndexGrant, IndexRoles
from shardlift.planning.reindex.role_patterns import adapt_pattern, match_pattern
from shardlift.planning.rules.rule_input import warns

_RULE = "index_compatible"
_REQUESTS = "update by query, delete by query and requests that use a hit's _index"


def check_role_coverage(rebuilds: Collection[Rebuild], roles: IndexRoles) -> Iterator[Finding]:
    """Yield a warning for each affected role."""
    if roles.engine is not EngineKind.ELASTICSEARCH:
        return
    # Privileges on a data stream cover all its backing indices.
    renamed = {rebuild.index: rebuild.new for rebuild in rebuilds if rebuild.new and rebuild.data_stream is None}
    for role, lost in _find_lost_grants(renamed, roles.grants).items():
        pairs = [(grant.pattern, name) for grant, indices in lost.items() for name in indices]
        patterns = {adapt_pattern(pattern, name, renamed[name]) for pattern, name in pairs}
        old_names = sorted({name for _, name in pairs})
        where = "in this role"
        if any(grant.is_built_in for grant in lost):
            where = "in an additional role for its users"
            patterns |= {pattern for pattern, _ in pairs}  # otherwise that role would gain access
        yield warns(
            f"role {role}",
            reason="a role does not cover the new names of rebuilt indices",
            evidence=format_names([f"{name} becomes {renamed[name]}" for name in old_names]),
            remedy=f"before the rebuild, grant the same privileges and filters on "
            f"{format_names(sorted(patterns))}, {where}; otherwise {_REQUESTS} fail",
            rule=_RULE,
        )


def _find_lost_grants(
    renamed: Mapping[str, str], grants: Collection[IndexGrant]
) -> dict[str, dict[IndexGrant, set[str]]]:
    """Return, for each role and grant, the indices on which the role would lose privileges."""

    @cache
    def list_matches(pattern: str) -> tuple[set[str], set[str]]:
        """Return the indices that match before and after the rebuild."""
        before = {old for old in renamed if match_pattern(pattern, old, EngineKind.ELASTICSEARCH)}
        return before, {old for old, new in renamed.items() if match_pattern(pattern, new, EngineKind.ELASTICSEARCH)}

    by_role = defaultdict[str, list[IndexGrant]](list)
    for grant in grants:
        by_role[grant.role].append(grant)
    lost = defaultdict[str, dict[IndexGrant, set[str]]](dict)
    for role, own in sorted(by_role.items()):
        for grant in own:
            covering = (other for other in own if "all" in other.privileges or grant.privileges <= other.privileges)
            before, _ = list_matches(grant.pattern)
            if indices := before.difference(*(list_matches(other.pattern)[1] for other in covering)):
                lost[role][grant] = indices
    return lost
