"""Reading of a node's deprecation log through the host agent."""

import asyncio
from datetime import datetime

from shardlift.engine_logs.deprecations.reading import LOGGING_FILE, find_period_start, summarize_log_file
from shardlift.hosts.agent.node import NodeAgent
from shardlift.model.deprecation_log import DeprecationLog


async def read_unit_deprecations(agent: NodeAgent, unit: str, now: datetime) -> DeprecationLog:
    """Return the recent log of a running node. Raises DriverError."""
    output = await agent.read_deprecation_log(unit)
    properties = await agent.read_config_file(unit, LOGGING_FILE)
    since = find_period_start((await agent.fetch_process(unit)).started_at_s, now)
    return await asyncio.to_thread(summarize_log_file, output, properties, since)
