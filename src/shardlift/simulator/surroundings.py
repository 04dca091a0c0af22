"""What surrounds the indices of a simulated cluster: templates, lifecycle policies and followers in other clusters."""

from __future__ import annotations

from dataclasses import dataclass, field

from shardlift.model.cluster_objects import Body, PolicyStep


@dataclass(slots=True)
class Surroundings:
    """The objects that only trials and tests create. They are not saved with the simulation.

    `templates`: the composable index templates, with flat settings.
    `policies`: the phases of each ILM policy.
    `steps`: the position of each index that ILM has started on.
    `actions`: the index, phase and action of everything that ILM has done.
    `rollovers`: the alias or data stream that each index was rolled over for.
    `followed`: the indices that another cluster replicates.
    `forbidden`: the calls that Shardlift's account has no privilege for.
    """

    templates: dict[str, Body] = field(default_factory=dict)
    policies: dict[str, Body] = field(default_factory=dict)
    steps: dict[str, PolicyStep] = field(default_factory=dict)
    actions: list[tuple[str, str, str]] = field(default_factory=list)
    rollovers: dict[str, str] = field(default_factory=dict)
    followed: set[str] = field(default_factory=set)
    forbidden: set[str] = field(default_factory=set)
    is_ilm_stopped: bool = False

    def forget_index(self, name: str) -> None:
        self.steps.pop(name, None)
        self.rollovers.pop(name, None)
        self.followed.discard(name)
