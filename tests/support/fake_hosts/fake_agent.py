"""A fake host agent, for testing how Shardlift handles the agent's responses."""

from dataclasses import replace
from pathlib import Path
from typing import Any

from shardlift.hosts.agent.systemd import Installation, InstallationOutcome, JobState
from shardlift.hosts.ssh.driver import SystemdMachineDriver
from shardlift.images.catalog import ImageCatalog
from shardlift.images.store import ImageStore
from shardlift.model.home_files import HomeChanges
from tests.support.clusters.observations import CLUSTER


class FakeAgent:
    """A fake agent that returns each command's scripted responses in order and then repeats the last one.

    A response that is an exception is raised. A response that is a function is called with the command's arguments.
    """

    def __init__(self, **responses: list[object]) -> None:
        self.responses = {
            "find_home_changes": [HomeChanges()],
            "finish_configuration": [InstallationOutcome()],
            "poll_installation": [Installation(JobState.NONE, "", "", "", ())],
            **responses,
        }
        self.retrying_agent = self.single_attempt_agent = self
        self.retry_timeout_s = 60.0
        self.calls: list[tuple[str, ...]] = []
        self.options: list[dict[str, object]] = []  # the keyword arguments of each call in `calls`

    def __getattr__(self, verb: str) -> Any:
        async def call(*words: str, **options: object) -> object:
            self.calls.append((verb, *words))
            self.options.append(options)
            remaining = self.responses.get(verb, [None])
            response = remaining.pop(0) if len(remaining) > 1 else remaining[0]
            if isinstance(response, Exception):
                raise response
            return response(*words) if callable(response) else response

        return call

    def count_calls(self, verb: str) -> int:
        return sum(arguments[0] == verb for arguments in self.calls)


def make_remote_hosts(directory: Path, **responses: list[object]) -> tuple[FakeAgent, SystemdMachineDriver]:
    """Return a fake agent with the given responses, and the hosts of `CLUSTER`, which all use that agent."""
    nodes = tuple(replace(node, image_id="opensearch:2.19.4") for node in CLUSTER.nodes)
    agent, units = FakeAgent(**responses), {node.name: "opensearch.service" for node in nodes}
    catalog, images = ImageCatalog(directory), ImageStore(directory)
    return agent, SystemdMachineDriver(nodes, units, lambda _address: agent, catalog, images)  # type: ignore[arg-type,return-value]
