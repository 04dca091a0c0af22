"""Refuses a rebuild whose new name would give a role or an API key more access than the original does.

The copy has only its new name until the swap, so no alias of the original protects it. On Elasticsearch, a user gets
the union of all grants, so only a new grant matters. On OpenSearch, one role's filter also restricts a user's other
roles, so a filter that misses the new name matters too.
"""

from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, replace

from shardlift.messages.quoting import quote_name
from shardlift.messages.remedy import advise
from shardlift.model import EngineKind, IndexBody, ReindexPlan, Version
from shardlift.model.index_roles import ApiKey, IndexGrant, IndexRoles
from shardlift.model.rebuilt_names import get_original_name, make_rebuilt_index_name
from shardlift.planning.reindex.copy_evidence import CopyObstacle
from shardlift.planning.reindex.date_obstacle import DATE_REASON
from shardlift.planning.reindex.plan import exclude_blocked_rebuilds
from shardlift.planning.reindex.role_patterns import (
    adapt_pattern,
    fill_variables,
    has_variables,
    is_regex,
    list_variable_values,
    match_pattern,
)

_ALL_PRIVILEGES = frozenset({"all", "*", "unlimited", "indices_all", "indices:*"})
_ROLE_READERS = {
    EngineKind.OPENSEARCH: "the admin certificate, or an account with a role in plugins.security.restapi.roles_enabled",
    EngineKind.ELASTICSEARCH: "a user that has the role superuser, or the privilege manage_security",
}


def exclude_exposed_indices(
    plan: ReindexPlan, bodies: Mapping[str, IndexBody], roles: IndexRoles, version: Version
) -> ReindexPlan:
    """Return the plan with a finding in place of each rebuild that would widen access. `version` rebuilds them."""
    renamed = [rebuild.index for rebuild in plan.rebuilds if rebuild.is_renaming]
    renamed += (finding.subject for finding in plan.findings if finding.cause == DATE_REASON)  # by the printed requests
    obstacles = {
        name: obstacle
        for name in renamed
        if (obstacle := find_exposure(bodies.get(name, IndexBody(name)), make_rebuilt_index_name(name, version), roles))
    }
    findings = tuple(finding for finding in plan.findings if finding.subject not in obstacles)
    return exclude_blocked_rebuilds(replace(plan, findings=findings), obstacles)


def find_exposure(old: IndexBody, new: str, roles: IndexRoles) -> CopyObstacle | None:
    """Return an obstacle unless the roles and API keys show that nobody gains access through the new name."""
    if roles.read_error:
        reason = "it is unknown which roles would gain access through its new name"
        return CopyObstacle(reason, roles.read_error, advise_role_reader(roles))
    renaming = _Renaming(old, new, roles.engine)
    by_role = defaultdict[str, list[IndexGrant]](list)
    for grant in roles.grants:
        by_role[grant.role].append(grant)
    for grants in by_role.values():
        if obstacle := next(renaming.iter_role_obstacles(grants), None):
            return obstacle
    return next(filter(None, map(renaming.find_key_obstacle, roles.api_keys)), None)


def advise_role_reader(roles: IndexRoles) -> str:
    return f"adopt the cluster again with {_ROLE_READERS[roles.engine]}"


@dataclass(frozen=True, slots=True)
class _Renaming:
    """The effect of one new name. A pattern that cannot be evaluated counts in whichever way is unsafe."""

    old: IndexBody
    new: str
    engine: EngineKind

    def iter_role_obstacles(self, grants: Sequence[IndexGrant]) -> Iterator[CopyObstacle]:
        if not any(map(self._may_apply, grants)):
            return
        for patterns in self._iter_patterns(grants):
            if grant := self._find_gained_grant(patterns):
                yield self._report_gain(grant, patterns[grant])
            if self.engine is EngineKind.OPENSEARCH and (grant := self._find_lost_filter(patterns)):
                yield self._report_lost_filter(grant)

    def find_key_obstacle(self, key: ApiKey) -> CopyObstacle | None:
        layers = [{grant: grant.pattern for grant in layer} for layer in key.layers]
        if not all(any(self._match(pattern, self.new) is not False for pattern in layer.values()) for layer in layers):
            return None
        if (grant := next(filter(None, map(self._find_gained_grant, layers)), None)) is None:
            return None
        return CopyObstacle(
            "an API key would gain access through its new name",
            f"{self._describe_match(grant, grant.pattern)} for the API key {quote_name(key.id)}",
            "correct the key's role descriptors or its owner's roles, and then update the key; or invalidate it",
        )

    def _may_apply(self, grant: IndexGrant) -> bool:
        """Rule out an unrelated pattern at once, because trying each value of its variables is slow."""
        if is_regex(grant.pattern) or not has_variables(grant.pattern, self.engine):
            return True
        widest = fill_variables(grant.pattern, "*")
        return any(self._match(widest, name) for name in (self.new, self.old.name, *self.old.aliases))

    def _iter_patterns(self, grants: Sequence[IndexGrant]) -> Iterator[dict[IndexGrant, str]]:
        """Yield the pattern of each grant, once for each value of the role's variables."""
        patterns = {grant: grant.pattern for grant in grants}
        variable = [grant for grant in grants if has_variables(grant.pattern, self.engine)]
        if not variable:
            yield patterns
            return
        names = (get_original_name(self.old.name), *self.old.aliases)
        for value in dict.fromkeys(value for name in names for value in list_variable_values(name)):
            yield patterns | {grant: fill_variables(grant.pattern, value) for grant in variable}

    def _find_gained_grant(self, patterns: Mapping[IndexGrant, str]) -> IndexGrant | None:
        """Return a grant on the new name that allows more than those on the original do."""
        after = [grant for grant, pattern in patterns.items() if self._match(pattern, self.new) is not False]
        if not after:
            return None
        whole = [alias for alias, properties in self.old.aliases.items() if "filter" not in properties]
        names = [self.old.name, *whole, *filter(None, [self.old.data_stream])]
        before = [grant for grant, pattern in patterns.items() if any(self._match(pattern, name) for name in names)]
        for grant in after:
            held = {name for other in before if other.filters in {"", grant.filters} for name in other.privileges}
            if not (grant.privileges <= held or held & _ALL_PRIVILEGES):
                return grant
        return None

    def _find_lost_filter(self, patterns: Mapping[IndexGrant, str]) -> IndexGrant | None:
        filtered = {grant: pattern for grant, pattern in patterns.items() if grant.filters}
        kept = {grant.filters for grant, pattern in filtered.items() if self._match(pattern, self.new)}
        names = (self.old.name, *self.old.aliases)
        for grant, pattern in filtered.items():
            if grant.filters not in kept and any(self._match(pattern, name) is not False for name in names):
                return grant
        return None

    def _match(self, pattern: str, name: str) -> bool | None:
        return match_pattern(pattern, name, self.engine)

    def _describe_match(self, grant: IndexGrant, pattern: str) -> str:
        verb = "matches" if self._match(pattern, self.new) else "cannot be evaluated, so it may match"
        return f"the pattern {quote_name(grant.pattern)} {verb} {quote_name(self.new)}"

    def _report_gain(self, grant: IndexGrant, pattern: str) -> CopyObstacle:
        remedy = advise(
            "change the pattern so that it does not match {}; or, if the role may have this access, add {} beside it",
            quote_name(self.new),
            quote_name(self.old.name),
        )
        if grant.is_built_in:
            remedy = advise(
                "the role is built in, so reindex the index manually under a name that the pattern does not match, as "
                "`shardlift docs rebuilds#alternatives` describes; or delete it, if you no longer need it"
            )
        evidence = f"in the role {quote_name(grant.role)}, {self._describe_match(grant, pattern)}"
        return CopyObstacle("a role would gain access through its new name", evidence, remedy)

    def _report_lost_filter(self, grant: IndexGrant) -> CopyObstacle:
        pattern, role = quote_name(grant.pattern), quote_name(grant.role)
        return CopyObstacle(
            "a role's filter may not apply to its copy",
            f"the role {role} filters {pattern}, but not {quote_name(self.new)}",
            f"in the role {role}, add {quote_name(adapt_pattern(grant.pattern, self.old.name, self.new))} beside "
            f"{pattern}, so that it has the same filters",
        )
