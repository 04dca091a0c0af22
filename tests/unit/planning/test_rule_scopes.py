"""Tests that every declared rule is registered."""

import pkgutil
from importlib import import_module

from shardlift.planning import rules
from shardlift.planning.rules.registry import RULES
from shardlift.planning.rules.scope import Rule


def test_every_declared_rule_is_listed_once() -> None:
    modules = [import_module(f"{rules.__name__}.{module.name}") for module in pkgutil.iter_modules(rules.__path__)]
    declared = {value.id for module in modules for value in vars(module).values() if isinstance(value, Rule)}
    assert sorted(rule.id for rule in RULES) == sorted(declared)
