"""Prediction of the configuration edits for all hops of an upgrade path."""

import asyncio
from collections.abc import Sequence
from dataclasses import replace

from shardlift.hosts.configuration.edit_forecast import add_predicted_edits
from shardlift.model import HostReport, Image
from shardlift.planning.rules.rule_input import RuleInput
from shardlift.releases.engine_release import EngineRelease


async def add_configuration_edits(rule_input: RuleInput, images: Sequence[Image]) -> RuleInput:
    """Return the first hop's rule input with each host's edits for all `images`. No host is contacted."""
    if len(images) == 1 or not any(host.config_files for host in rule_input.hosts.values()):
        return rule_input
    source = EngineRelease(rule_input.cluster.engine, rule_input.cluster.version, secured=False)

    def predict() -> dict[str, HostReport]:
        return {name: add_predicted_edits(host, source, images) for name, host in rule_input.hosts.items()}

    return replace(rule_input, hosts=await asyncio.to_thread(predict))
