"""Property test that generated node batches pass the safety rules for any cluster."""

from dataclasses import replace

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from shardlift.model import Severity, Strategy
from shardlift.planning.plan.batches import make_batches
from shardlift.planning.rules.registry import check_batches
from shardlift.planning.rules.rule_input import RuleInput
from tests.support.planning.generated_inputs import rule_inputs

pytestmark = pytest.mark.slow


@settings(max_examples=60)
@given(rule_input=rule_inputs, size=st.integers(1, 6), strategy=st.sampled_from([Strategy.IN_PLACE, Strategy.AUTO]))
def test_generated_batches_never_violate_rules(rule_input: RuleInput, size: int, strategy: Strategy) -> None:
    rule_input = replace(rule_input, node=None, batch_size=size, strategy=strategy)
    batches = make_batches(rule_input)
    names = [node.name for batch in batches for node in batch]
    assert sorted(names) == sorted(node.name for node in rule_input.nodes_to_stop)
    for batch in batches:
        assert len(batch) <= max(size, 1)
        assert len({node.zone for node in batch}) == 1
    if any(len(batch) > 1 for batch in batches):
        findings = check_batches(replace(rule_input, max_nodes_down=size), batches)
        assert [finding for finding in findings if finding.severity is Severity.BLOCK] == []
