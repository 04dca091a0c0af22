"""Response models of the CSS API. Pydantic fills each field from the attribute with its name or alias."""

import json
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import replace
from datetime import UTC, datetime
from typing import Annotated, Any, Literal, Self

from pydantic import AliasGenerator, AliasPath, BaseModel, BeforeValidator, ConfigDict, Field
from pydantic.alias_generators import to_camel

from shardlift.messages.destructive_advice import add_warnings, strip_warnings
from shardlift.model import Image, NodePlan, StepRow, StepStatus, SubStep, Task, TaskKind, TaskStatus, Wait

_EVIDENCE_MAX_CHARS = 1500
_TAIL_LINES = 5
_DISTINCT_CHARS = 8


def format_css_time(at: datetime | None) -> str:
    """Format a time in UTC without an offset, such as `2023-01-05T02:23:39`. None becomes an empty string."""
    return at.astimezone(UTC).strftime("%Y-%m-%dT%H:%M:%S") if at else ""


def _get_max_batch_size(batches: Sequence[Sequence[NodePlan]]) -> int:
    return max((len(batch) for batch in batches), default=0)


Time = Annotated[str, BeforeValidator(format_css_time)]
Text = Annotated[str, BeforeValidator(str)]
Names = Annotated[str, BeforeValidator(",".join)]


class CssDocument(BaseModel):
    """Base class for CSS API responses, which use camelCase keys.

    A field with a default is either a constant or has no matching attribute on the domain object.
    """

    model_config = ConfigDict(
        alias_generator=AliasGenerator(serialization_alias=to_camel),
        from_attributes=True,
        json_schema_serialization_defaults_required=True,
        populate_by_name=True,
    )


class ImageInfo(CssDocument):
    """GetTargetImageIdDetail: an engine image that a cluster can be upgraded to."""

    id: str = Field(description="Image ID, for use as `target_image_id`")
    display_name: str = Field(description="`{engineVersion}_{release}_{MMDD}`", examples=["7.10.2_22.5.1_1230"])
    image_desc: str = Field(validation_alias="description", description="Image description")
    datastore_type: str = Field(validation_alias="engine", description="Engine: elasticsearch or opensearch")
    datastore_version: Text = Field(validation_alias="version", description="Engine version", examples=["2.19.4"])
    priority: int = Field(description="Priority; higher values are more recommended")


class ImageList(CssDocument):
    """Images to which the cluster can be upgraded."""

    need_upload_upgrade_plugin: bool = Field(default=False, description="Always false: an image includes its plugins")
    image_info_list: list[ImageInfo] = Field(description="The images, by priority")
    total_size: int = Field(description="Total count")


class NodeStep(CssDocument):
    """CurrentNodeDetail: one of the 13 sub-steps of a node."""

    order: int = Field(description="0 to 12")
    name: str = Field(description="`Data migration` (0) to `Task status update` (12)")
    status: Literal["WAITING", "RUNNING", "SUCCESS", "FAILED"] = Field(description="State of the sub-step")
    desc: str = Field(description="What the sub-step does or did; if it failed, also the evidence")
    begin_time: Time = Field(validation_alias="begin", description="UTC, `2023-01-05T02:23:42`; empty until it starts")
    end_time: Time = Field(validation_alias="end", description="UTC; empty until it ends")

    @classmethod
    def from_row(cls, task: Task, row: StepRow, wait: Wait | None) -> Self:
        """Build the document for a sub-step.

        Some clients show only the steps, so the description includes the reason for a wait or a failure.
        """
        if row.status in {StepStatus.WAITING, StepStatus.RUNNING}:
            wait = row.waits or wait
            desc = SubStep(row.order).desc + (f" Waiting for {wait}." if wait else "")
            # The sub-step may be awaiting a retry, so discard the previous attempt's text and start time.
            begin = row.begin if row.status is StepStatus.RUNNING else None
            return cls.model_validate(replace(row, desc=desc, begin=begin, end=None))
        if row.status is StepStatus.SUCCESS:
            return cls.model_validate(row)
        evidence = format_evidence_line(row.evidence, row.desc)
        if not evidence and "error" not in row.evidence and task.fail_message and task.fail_message not in row.desc:
            evidence = task.fail_message
        return cls.model_validate(replace(row, desc=f"{row.desc.rstrip('.')}. {evidence}" if evidence else row.desc))


def _mark_optional_fields(schema: dict[str, Any]) -> None:
    """Mark the fields that a response can omit as optional in the OpenAPI schema."""
    missing = {"imageInfo", "migrateParam", "finalAzInfoMap", "failMessage"}
    schema["required"] = [name for name in schema["required"] if name not in missing]


class UpgradeDetailInfo(CssDocument):
    """GetUpgradeDetailInfo: one task, with the sub-steps of the node being upgraded. Null fields are omitted."""

    model_config = ConfigDict(json_schema_extra=_mark_optional_fields)

    id: str = Field(description="Task ID; the `action_id` of a retry")
    start_time: Time = Field(validation_alias="created_at", description="Start time of the upgrade, UTC")
    end_time: Time = Field(validation_alias="ended_at", description="End time of the upgrade, UTC; empty until then")
    status: Literal["RUNNING", "SUCCESS", "FAILED", "PARTIAL_FAILED"] = Field(description="Task status")
    agency_name: str = Field(validation_alias="agency", description="Agency name from the request")
    image_info: ImageInfo | None = Field(default=None, description="The target image; absent for a zone change")
    total_nodes: Names = Field(
        validation_alias="total", description="Names of the nodes to be upgraded, separated by commas, in plan order"
    )
    completed_nodes: Names = Field(validation_alias="completed", description="Names of the upgraded nodes")
    current_node_name: str = Field(
        default="", description="Names of the nodes at which the task is working, waiting or has failed"
    )
    execute_times: Text = Field(description="Number of executions: 1, plus one for each retry")
    migrate_param: str | None = Field(default=None, description="JSON in a string; only for a zone change")
    final_az_info_map: str | None = Field(default=None, description="JSON in a string; only for a zone change")
    current_node_detail: list[NodeStep] = Field(default=[], description="The 13 sub-steps of the node being upgraded")
    batch_size: Annotated[int, BeforeValidator(_get_max_batch_size)] = Field(
        validation_alias=AliasPath("plan", "batches"), description="Number of nodes that are upgraded at the same time"
    )
    current_batch_nodes: str = Field(default="", description="Names of the nodes of the running batch")
    fail_message: str | None = Field(description="Cause of the failure; only for a failed task")

    @classmethod
    def from_task(cls, task: Task, image: Image | None) -> Self:
        """Build the document for a task. If `image` is None (no longer in the catalog), only its ID is shown."""
        detail = cls.model_validate(task)
        change = task.plan.zones
        failed = task.status in (TaskStatus.FAILED, TaskStatus.PARTIAL_FAILED)
        detail.fail_message = task.fail_message or "" if failed else None
        if task.kind is TaskKind.UPGRADING:
            unknown = dict.fromkeys(ImageInfo.model_fields, "") | {"id": task.image_id, "priority": 0}
            detail.image_info = ImageInfo.model_validate(image or unknown)
        if change is not None:
            params = {"instType": change.inst_type, "migrateType": change.migrate_type}
            detail.migrate_param = _dump_compact_json({**params, "sourceAz": change.source, "targetAz": change.target})
            # The nodes in each zone after the change. Nodes that move are listed in `totalNodes` order.
            positions = {name: index for index, name in enumerate(task.total)}
            final = {zone: sorted(names, key=lambda name: positions.get(name, -1)) for zone, names in change.final}
            detail.final_az_info_map = _dump_compact_json({zone: ",".join(names) for zone, names in final.items()})
        detail._set_current_node(task)  # noqa: SLF001  (same class)
        return detail

    def _set_current_node(self, task: Task) -> None:
        """Fill in the fields for the task's current node.

        A running task always reports a current node, even while waiting. Between two nodes it reports the previous one,
        because in CSS the last sub-step lasts until "another node starts to be replaced".
        """
        node = task.displayed_node
        current = task.current
        rows = list_node_steps(task, task.displayed_node)
        between = task.status is TaskStatus.RUNNING and not current
        if between and task.completed and not any(row.attempts for row in rows if node not in task.completed):
            node = max(reversed(task.completed), key=lambda name: task.get_node_steps(name)[-1].revision)
            *rows_before, last = list_node_steps(task, node)
            current, rows = (node,), (*rows_before, replace(last, status=StepStatus.RUNNING, progress={}))
            self.completed_nodes = ",".join(name for name in task.completed if name != node)
        batch = next((batch for batch in task.plan.batches if any(node_plan.name == node for node_plan in batch)), ())
        names = tuple(node_plan.name for node_plan in batch)
        current = current or (names if between else ())
        self.current_node_name, self.current_batch_nodes = ",".join(current), ",".join(names if current else ())
        next_up = next((row for row in rows if row.status is not StepStatus.SUCCESS), None)
        self.current_node_detail = [
            NodeStep.from_row(task, row, task.waits if row is next_up else None) for row in rows
        ]


class UpgradeDetailPage(CssDocument):
    """Tasks of a cluster, newest first."""

    total_size: int = Field(description="Total number of tasks of the requested kind")
    detail_list: list[UpgradeDetailInfo] = Field(description="The tasks on this page")


def _dump_compact_json(value: Mapping[str, str]) -> str:
    return json.dumps(value, separators=(",", ":"))


def list_node_steps(task: Task, node: str | None) -> tuple[StepRow, ...]:
    """Return the 13 sub-steps of one node, in order. A sub-step without a journal row is WAITING."""
    if node is None:
        return ()
    rows = {row.order: row for row in task.get_node_steps(node)}
    return tuple(
        rows.get(step) or StepRow(task.id, node, step.value, step.title, StepStatus.WAITING, step.desc, 0)
        for step in SubStep
    )


def format_evidence_line(evidence: Mapping[str, object], description: str = "") -> str:
    """Format evidence as a single truncated line, omitting anything already in the given description.

    Only the last few items of a list are included.
    """
    parts = []
    for key, value in evidence.items():
        text = _flatten_value(value)
        part = f"{key}: {text}"
        # The description may contain a short value, such as 1, by coincidence.
        if text and part not in description and (len(text) < _DISTINCT_CHARS or text not in description):
            parts.append(part)
    line = "; ".join(parts)
    words = strip_warnings(line)
    return add_warnings(
        words if len(words) <= _EVIDENCE_MAX_CHARS else words[:_EVIDENCE_MAX_CHARS] + "...", full_text=line
    )


def _flatten_value(value: object) -> str:
    if value is None:
        return ""
    if isinstance(value, Mapping):
        return ", ".join(f"{key}: {_flatten_value(item)}" for key, item in value.items())
    if isinstance(value, Iterable) and not isinstance(value, str):
        return " | ".join(_flatten_value(item) for item in list(value)[-_TAIL_LINES:])
    lines = str(value).strip().splitlines()
    return " | ".join(line.strip() for line in lines[-_TAIL_LINES:])
