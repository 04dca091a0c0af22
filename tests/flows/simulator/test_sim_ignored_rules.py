"""A property test: ignoring rules removes wrong predictions, and changes nothing else about a simulated task."""

import random
from collections.abc import Collection, Iterator
from dataclasses import replace
from pathlib import Path
from unittest.mock import patch

import pytest

from shardlift.model import Finding, Policy, Strategy, Task
from shardlift.model.finding import Prediction
from shardlift.model.requests import UpgradeRequest
from shardlift.planning.rules import registry
from shardlift.planning.rules.rule_input import RuleInput, predicts_failed_start
from shardlift.planning.rules.scope import Rule
from shardlift.service.service import Service
from tests.support.clusters.trials import template
from trials.cluster import TARGET
from trials.scenario import TrialScenario, generate_scenario
from trials.trial import Trial, TrialResult
from trials.virtual_time import run_in_virtual_time

__all__ = ["template"]

pytestmark = pytest.mark.slow
_SEEDS = [seed for seed in range(1, 9) if generate_scenario(seed).move is None]


class IgnoringTrial(Trial):
    ignore_rules: tuple[str, ...] = ()

    async def _create_task(self, service: Service) -> Task:
        scenario = self.scenario
        options = {"batch_size": scenario.batch_size, "policy": Policy(canary=scenario.canary)}
        request = UpgradeRequest(self.cluster.id, TARGET.id, scenario.strategy, **options)
        return await service.upgrade(replace(request, ignore_rules=self.ignore_rules))


def make_scenario(seed: int) -> TrialScenario:
    """Return the seed's scenario. In one of three, the nodes would stop with the only copies of an index."""
    scenario = generate_scenario(seed)
    if seed % 3 != 1:
        return scenario
    indices = (replace(scenario.indices[0], replicas=0), *scenario.indices[1:])
    return replace(scenario, strategy=Strategy.IN_PLACE, indices=indices)


def run_upgrade(seed: int, template: Path, ignore_rules: Collection[str] = ()) -> TrialResult:
    async def run() -> TrialResult:
        trial = IgnoringTrial(make_scenario(seed), template.parent, template)
        trial.ignore_rules = tuple(ignore_rules)
        return await trial.run()

    random.seed(seed)
    return run_in_virtual_time(run())


def inject_prediction(rule: Rule) -> Rule:
    def check(rule_input: RuleInput) -> Iterator[Finding]:
        yield predicts_failed_start(reason="a wrong prediction", evidence="injected", remedy="none")
        yield from rule(rule_input)

    check.__name__ = rule.id
    return replace(rule, check=check)


def mark_as_prediction(rule: Rule) -> Rule:
    def check(rule_input: RuleInput) -> Iterator[Finding]:
        return (replace(finding, prediction=Prediction.FAILED_START) for finding in rule(rule_input))

    check.__name__ = rule.id
    return replace(rule, check=check)


def assert_ignoring_is_harmless(seed: int, template: Path) -> None:
    rng = random.Random(seed)
    ignored = {rule.id for rule in registry.RULES if seed % 2 or rng.random() < 0.7} | {"known_faults"}
    expected = run_upgrade(seed, template)
    rules = tuple(inject_prediction(rule) if rule.id in ignored else rule for rule in registry.PLAN_RULES)
    with patch.object(registry, "PLAN_RULES", rules):
        assert run_upgrade(seed, template).outcome == "refused"
        result = run_upgrade(seed, template, ignored)
    assert result.violations == ()
    assert (result.outcome, result.retries) == (expected.outcome, expected.retries)


@pytest.mark.long_cases("3", "6")
@pytest.mark.parametrize("seed", _SEEDS)
def test_no_set_of_ignored_rules_weakens_a_safeguard(seed: int, template: Path) -> None:
    assert_ignoring_is_harmless(seed, template)


def test_property_fails_if_last_started_copy_can_be_ignored(template: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    for name in ("PLAN_RULES", "NODE_RULES"):
        rules = (
            mark_as_prediction(rule) if rule.id == "last_started_copy" else rule for rule in getattr(registry, name)
        )
        monkeypatch.setattr(registry, name, tuple(rules))
    with pytest.raises(AssertionError):
        assert_ignoring_is_harmless(_SEEDS[0], template)
