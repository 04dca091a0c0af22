"""The `@rule` decorator, with which each rule declares when it runs."""

from collections.abc import Callable, Collection, Iterator
from dataclasses import dataclass
from enum import Flag, auto

from shardlift.model import Finding, TaskKind
from shardlift.planning.rules.rule_input import RuleInput

RuleFunction = Callable[[RuleInput], Iterator[Finding]]
Condition = Callable[[RuleInput], bool]

UPGRADES = (TaskKind.UPGRADING,)


class RuleStage(Flag):
    """The points at which a rule runs."""

    PLAN = auto()
    """For the whole cluster, before a task exists."""
    HOSTS = auto()
    """After the hosts are prepared. The rule reports nothing before that, so the plan must not depend on it."""
    BATCHES = auto()
    """For a proposed order of batches."""
    NODE = auto()
    """Immediately before a node stops, because the result can change during a task."""


class RestartMode(Flag):
    """Whether nodes stop while the others keep running, or all together."""

    ROLLING = auto()
    FULL_CLUSTER = auto()
    ANY = ROLLING | FULL_CLUSTER


@dataclass(frozen=True, slots=True)
class Rule:
    """A check and its scope. See `rule` for the fields."""

    check: RuleFunction
    stages: RuleStage
    mode: RestartMode
    kinds: Collection[TaskKind]
    only_if: Condition | None
    verified_if: Condition | None
    ignorable: str

    def __call__(self, rule_input: RuleInput) -> Iterator[Finding]:
        """Run the check, regardless of its scope."""
        return self.check(rule_input)

    @property
    def id(self) -> str:
        """The public rule ID, which is the name of the function."""
        return self.check.__name__

    def is_applicable(self, rule_input: RuleInput) -> bool:
        mode = RestartMode.FULL_CLUSTER if rule_input.downtime else RestartMode.ROLLING
        if mode not in self.mode or rule_input.kind not in self.kinds:
            return False
        return self.only_if is None or self.only_if(rule_input)

    def can_verify(self, rule_input: RuleInput) -> bool:
        """Return whether the rule can be reported as passed if it yields no findings."""
        return self.is_applicable(rule_input) and (self.verified_if is None or self.verified_if(rule_input))


def rule(
    stages: RuleStage,
    *,
    mode: RestartMode = RestartMode.ANY,
    kinds: Collection[TaskKind] = tuple(TaskKind),
    only_if: Condition | None = None,
    verified_if: Condition | None = None,
    ignorable: str = "",
) -> Callable[[RuleFunction], Rule]:
    """Return a decorator that turns a function into a `Rule`.

    The rule runs at the given stages, for tasks that match the `mode`, `kinds` and `only_if` filters. If the
    `verified_if` predicate returns False, the rule still runs, but is not reported as passed. Use that for a rule that
    can be disabled, or whose data can be missing. `ignorable` tells the manual which of the rule's blocks are
    predictions.
    """
    return lambda check: Rule(check, stages, mode, kinds, only_if, verified_if, ignorable)


def has_readiness_data(rule_input: RuleInput) -> bool:
    return rule_input.observation.readiness is not None


def has_host_reports(rule_input: RuleInput) -> bool:
    return bool(rule_input.hosts)


def has_rehearsal(rule_input: RuleInput) -> bool:
    return any(report.rehearsal for report in rule_input.hosts.values())
