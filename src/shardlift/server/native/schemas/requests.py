"""Request bodies for upgrades and task policies."""

from dataclasses import fields
from functools import cached_property
from typing import Annotated, Literal

from pydantic import BaseModel, BeforeValidator, ConfigDict, Field

from shardlift.model import Policy, Strategy
from shardlift.model.requests import UpgradeRequest
from shardlift.model.values.gates import normalize_gate_name
from shardlift.server.css.schemas import LenientBool
from shardlift.server.names import UPGRADE_TYPES
from shardlift.server.native.schemas.base import ImageRef, RequestBody, UpgradeType
from shardlift.service.tasks.policies import parse_policy


def _parse_gates(value: object) -> object:
    """Parse gate limits with units, such as `85%`. Raises UsageError for an invalid limit."""
    if not isinstance(value, dict) or not value:
        return value
    gates = parse_policy(False, value, ()).gates
    return {name: getattr(gates, name) for name in map(normalize_gate_name, value)}


class GatesBody(RequestBody):
    """Limits that every node must meet before Shardlift starts on the next one. A missing limit is not checked."""

    search_latency_ms: float | None = Field(default=None, ge=0, description="Mean query time per shard")
    write_latency_ms: float | None = Field(default=None, ge=0, description="Mean time of an indexing operation")
    rejections: int | None = Field(default=None, ge=0, description="Requests that a node rejected between two readings")
    heap_percent: float | None = Field(default=None, ge=0, le=100, description="Heap used")
    disk_percent: float | None = Field(default=None, ge=0, le=100, description="Disk used")
    on_breach: Literal["wait", "pause", "fail"] = Field(
        default="wait", description="What a closed gate does: wait (and pause after `wait_timeout_s`), pause, or fail"
    )
    wait_timeout_s: float = Field(default=600, ge=0, description="How long `wait` waits before it pauses the task")


CheckedGates = Annotated[GatesBody, BeforeValidator(_parse_gates)]


def dump_gates(body: GatesBody | None) -> dict[str, object]:
    """Return only the gate fields that the request set.

    An empty object removes all gates, whereas one that has options but no limits is an error.
    """
    values = {} if body is None else body.model_dump(exclude_unset=True, exclude_none=True)
    # These limits are already parsed. Restore the percent sign, or 0.5% would be taken for a mistyped 50.
    return {name: f"{limit}%" if name.endswith("_percent") else limit for name, limit in values.items()}


class PolicyBody(RequestBody):
    """A task policy, with options such as the canary, gates and maintenance windows."""

    canary: LenientBool | None = Field(
        default=None,
        description="The first node rejoins without shards and waits for approval; default for adopted clusters",
    )
    gates: CheckedGates | None = Field(default=None, description="What must hold before each node; null for no gates")
    windows: list[str] = Field(
        default=[],
        max_length=50,
        description="When a node may start, such as `mon-fri 01:00-05:00 Europe/Berlin`; empty for any time",
    )
    by_hand: LenientBool = Field(
        default=False, description="An operator does the work on the hosts, and Shardlift does the rest"
    )
    host_command: tuple[str, ...] = Field(
        default=(),
        max_length=50,
        description="Script and arguments that do the work on the hosts instead; only for the owner of the state "
        "directory",
    )
    downtime: LenientBool = Field(
        default=False, description="Do a full-cluster restart, without a canary; only for an upgrade or a restart"
    )

    @cached_property
    def limits(self) -> Policy:
        """The parsed gates and maintenance windows. Raises UsageError if they are invalid.

        The result is cached, because parsing is slow and an upgrade group reads it once per cluster.
        """
        return parse_policy(False, dump_gates(self.gates), self.windows)


class PolicyChangeBody(RequestBody):
    """A change to a task's policy. Missing and null fields are unchanged."""

    canary: LenientBool | None = Field(
        default=None, description="false approves the canary in advance; true is only possible at the start"
    )
    gates: CheckedGates | None = Field(default=None, description="Replaces all gates; `{}` removes them")
    windows: list[str] | None = Field(
        default=None, max_length=50, description="Replaces all windows; `[]` removes them"
    )


class StartResponse(BaseModel):
    """Base class for responses to requests that start an upgrade, and to the checks that precede them."""

    model_config = ConfigDict(json_schema_serialization_defaults_required=True)

    snapshot_warnings: list[str] = Field(
        default=[], description="A sentence for each cluster that has no snapshot to fall back on"
    )


class AbortResponse(BaseModel):
    """Base class for responses to an abort."""

    canceled: list[str] = Field(default=[], description="The later clusters in the group, which are not upgraded")


Via = Annotated[
    list[Annotated[str, Field(min_length=1, max_length=128)]],
    Field(max_length=8, description="Images that the upgrade path must include, in order"),
]


IgnoredRules = Annotated[
    tuple[Annotated[str, Field(min_length=1, max_length=64)], ...],
    Field(max_length=100, description="IDs of rules whose predictions only warn; only for administrators"),
]


IndexNames = tuple[Annotated[str, Field(max_length=255)], ...]


RepositoryName = Annotated[
    str,
    Field(max_length=255, description="The repository for this and all later snapshots; empty for the usual choice"),
]


class RuleOptionsBody(RequestBody):
    """The request fields for `RuleOptions`, shared by all check and upgrade requests."""

    backup_check: LenientBool = Field(
        default=False, description="Refuse unless every index is in a successful snapshot"
    )
    snapshot: LenientBool | None = Field(
        default=None,
        description="false waives the snapshots before the irreversible steps; true defers `backup_check` until after "
        "the first",
    )
    repository: RepositoryName = ""
    load_check: LenientBool = Field(default=False, description="Refuse while the nodes are under load")
    batch_size: int = Field(
        default=1, ge=1, le=1000, strict=True, description="Nodes that Shardlift upgrades at the same time"
    )
    ignore_rules: IgnoredRules = ()

    def build_request(self, cluster_id: str) -> UpgradeRequest:
        """Build an `UpgradeRequest` from the fields with matching names, except the policy."""
        names = type(self).model_fields.keys() & {option.name for option in fields(UpgradeRequest)} - {"policy"}
        values = self.model_dump(include=names)
        if upgrade_type := values.get("upgrade_type"):
            values["upgrade_type"] = UPGRADE_TYPES[upgrade_type]
        values["via"] = tuple(values.get("via", ()))
        return UpgradeRequest(cluster_id, **values)


class UpgradeOptionsBody(RuleOptionsBody):
    """The request fields that one upgrade and an upgrade path share."""

    image: ImageRef = Field(description="Target image: `opensearch:3.4.0` or an image ID")
    strategy: Strategy | None = Field(default=None, description="The strategy; defaults to the cluster's")
    policy: PolicyBody = Field(default_factory=PolicyBody, description="Canary, gates and maintenance windows")
    rehearse: LenientBool | None = Field(
        default=None,
        description="First start a sandboxed copy of each node with the image. By default, only for an upgrade",
    )


class UpgradeBody(UpgradeOptionsBody):
    """A request to start or check an upgrade."""

    upgrade_type: UpgradeType | None = Field(
        default=None, description="Refuse an image that is a different upgrade type"
    )


class PathOptionsBody(UpgradeOptionsBody):
    """The request fields that an upgrade path and a group share."""

    via: Via = Field(default_factory=list)
    reindex: LenientBool = Field(
        default=False,
        description="Rebuild indices between two hops, if the next version cannot open them; only for administrators",
    )
    system_indices: LenientBool = Field(
        default=False, description="With `reindex`, also rebuild OpenSearch's system and plugin indices"
    )


class UpgradePathBody(PathOptionsBody):
    """A request for a sequence of upgrades (an upgrade path)."""

    confirmed_indices: IndexNames | None = Field(
        default=None,
        description="With `reindex`, rebuild only these indices, and those created later; null allows any index",
    )


class CheckBody(UpgradeBody):
    """A request to check an upgrade."""

    image: ImageRef = Field(default="", description="Target image; by default, the latest version within one hop")
