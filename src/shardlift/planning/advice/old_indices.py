"""Remedies for indices that are too old for the target version.

All indices that Shardlift can rebuild get the same remedy, so that views show them as one finding.
"""

from dataclasses import dataclass
from functools import cached_property

from shardlift.messages.quoting import request
from shardlift.messages.remedy import advise, join_remedies
from shardlift.model import EngineKind, Image, Observation, ObservedIndex
from shardlift.model.reindexing import TASKS_INDEX
from shardlift.planning.advice.remedy_requests import format_index_deletion
from shardlift.planning.advice.system_indices import (
    UPGRADE_ASSISTANT,
    can_rebuild_in_place,
    describe_system_index_rebuild,
    is_disposable_index,
    is_plugin_index,
    is_stack_index,
    is_system_index,
)
from shardlift.planning.paths.versions import can_open_read_only
from shardlift.planning.reindex.obstacles import advise_write_block
from shardlift.planning.reindex.plan import list_incompatible_indices


@dataclass(frozen=True)
class OldIndices:
    """The indices that an image cannot open. At least one node must have responded.

    `secured`: whether Elasticsearch's security may be enabled.
    """

    observation: Observation
    image: Image
    secured: bool

    @cached_property
    def all(self) -> tuple[ObservedIndex, ...]:
        return list_incompatible_indices(self.observation, self.image)

    @cached_property
    def rebuildable(self) -> tuple[ObservedIndex, ...]:
        """The indices that a rebuild covers, unless it finds an obstacle."""
        return tuple(index for index in self.all if not self.advise_manual_migration(index))

    @cached_property
    def plugin_indices(self) -> frozenset[str]:
        """The indices that need --system-indices. Without it, a rebuild would refuse them."""
        if self.observation.oldest_node.engine is not EngineKind.OPENSEARCH:
            return frozenset()
        return frozenset(
            index.name for index in self.rebuildable if is_plugin_index(index) and index.name != TASKS_INDEX
        )

    def advise_manual_migration(self, index: ObservedIndex) -> str:
        """Return the remedy for an index that only the engine or Kibana can migrate, or an empty string."""
        is_disposable = is_disposable_index(index, self.observation.oldest_node, secured=self.secured)
        if is_system_index(index) and not (is_disposable or can_rebuild_in_place(index, self.observation.oldest_node)):
            return describe_system_index_rebuild(index, self.observation)
        return UPGRADE_ASSISTANT if is_stack_index(index, self.image) else ""

    def advise_rebuild(self, cluster: str) -> str:
        """Return the remedy for all `rebuildable` indices. `cluster` is empty if it is only known by its URL."""
        if not cluster:
            system = ", and the admin certificate for system indices" if self.plugin_indices else ""
            rebuild = advise("rebuild them; Shardlift can do that after `shardlift cluster adopt NAME URL`{}", system)
        elif self.plugin_indices:
            template = "rebuild all old indices with `shardlift reindex {} --for {} --system-indices`"
            rebuild = advise(template, cluster, self.image.reference)
        else:
            rebuild = advise(
                "rebuild all old indices with `shardlift reindex {} --for {}`", cluster, self.image.reference
            )
        return rebuild + self.alternatives

    @cached_property
    def alternatives(self) -> str:
        """The other remedies, each starting with "; or". They never apply to a plugin's index."""
        ordinary = [index for index in self.rebuildable if not is_plugin_index(index)]
        if len(ordinary) == 1:
            write_block = advise_write_block(ordinary[0], self.image, self.observation.oldest_node.version)
            options = [write_block, format_index_deletion(ordinary[0].name)]
        else:
            options = ["delete those of your own indices that you no longer need" if ordinary else ""]
            if any(can_open_read_only(self.image, index) for index in ordinary):
                block = request("PUT INDEX/_block/write")
                options.insert(0, advise("on 8.19, keep an index searchable without writes: {}", block))
        return join_remedies("", (advise("; or {}", option) for option in options if option))
