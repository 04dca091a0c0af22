"""Images, clusters, tasks and findings with typical values."""

from dataclasses import replace
from datetime import UTC, datetime, timedelta
from typing import Any
from uuid import uuid4

from shardlift.model import (
    Cluster,
    ClusterStatus,
    EngineKind,
    Finding,
    Image,
    InstanceType,
    Node,
    NodePlan,
    Plan,
    Severity,
    StepRow,
    StepStatus,
    Strategy,
    SubStep,
    Task,
    TaskKind,
    TaskStatus,
    Version,
)
from shardlift.server.native.schemas.tasks import TaskDocument

START = datetime(2023, 1, 5, 2, 23, 39, 400_000, tzinfo=UTC)


def make_image(version: str, priority: int = 16) -> Image:
    return Image(
        id=str(uuid4()),
        display_name=f"{version}_1.0.0_1105",
        description=f"OpenSearch {version}",
        engine=EngineKind.OPENSEARCH,
        version=Version.parse(version),
        sha256="0" * 64,
        size_bytes=1,
        java_min=11,
        java_max=25,
        priority=priority,
        coordinates="g:a:v:tar.gz",
    )


def make_cluster(project_id: str, image: Image, name: str = "css-test", nodes: int = 3) -> Cluster:
    cluster_id = str(uuid4())
    return Cluster(
        id=cluster_id,
        project_id=project_id,
        name=name,
        engine=image.engine,
        version=image.version,
        image_id=image.id,
        driver="local",
        strategy=Strategy.DRAIN,
        status=ClusterStatus.AVAILABLE,
        created_at=START,
        updated_at=START,
        heap_mib=512,
        nodes=tuple(
            Node(
                id=str(uuid4()),
                cluster_id=cluster_id,
                name=f"{name}-ess-esn-{number}-1",
                instance_type=InstanceType.ESS,
                roles=(),
                zone="zone-a",
                address=f"127.77.0.{number}",
                http_port=9200,
                transport_port=9300,
                image_id=image.id,
            )
            for number in range(1, nodes + 1)
        ),
    )


def make_task(cluster: Cluster, image: Image, *, done: int = 0, batch_size: int = 1, **changes: object) -> Task:
    """Return a running task whose first `done` sub-steps succeeded in one minute each. The next one is running."""
    nodes = [
        NodePlan(node.id, node.name, str(cluster.version), fresh_data=True, drained=True) for node in cluster.nodes
    ]
    batches = tuple(tuple(nodes[at : at + batch_size]) for at in range(0, len(nodes), batch_size))
    task_id = str(uuid4())
    task = Task(
        id=task_id,
        cluster_id=cluster.id,
        project_id=cluster.project_id,
        kind=TaskKind.UPGRADING,
        status=TaskStatus.RUNNING,
        image_id=image.id,
        strategy=Strategy.DRAIN,
        plan=Plan(cluster.id, Strategy.DRAIN, image.id, batches),
        agency="css_test_agency",
        created_at=START,
        ended_at=None,
        execute_times=1,
        revision=1,
        bytes_moved=0,
        steps=make_steps(task_id, [node.name for node in cluster.nodes], done),
    )
    return replace(task, **changes)


def make_steps(task_id: str, nodes: list[str], done: int) -> tuple[StepRow, ...]:
    rows = []
    for at, (node, step) in enumerate((node, step) for node in nodes for step in SubStep):
        status = StepStatus.SUCCESS if at < done else StepStatus.RUNNING if at == done else StepStatus.WAITING
        started = status is not StepStatus.WAITING
        rows.append(
            StepRow(
                task_id=task_id,
                node=node,
                order=step.value,
                name=step.title,
                status=status,
                desc=step.desc,
                attempts=int(started),
                begin=START + timedelta(minutes=at) if started else None,
                end=START + timedelta(minutes=at + 1) if status is StepStatus.SUCCESS else None,
            )
        )
    return tuple(rows)


IMAGE = make_image("3.4.0")
FINDING = Finding("last_started_copy", Severity.BLOCK, "logs", "no other copy", "1 of 1 STARTED", "add a replica")


def make_sample_task(status: TaskStatus = TaskStatus.RUNNING, done: int = 0, **changes: object) -> Task:
    """Return task `t1` of the cluster `books`, with `done` completed sub-steps.

    The next sub-step has failed if the task has failed, and is running otherwise.
    """
    cluster = make_cluster("p1", make_image("2.19.4"), "books", nodes=2)
    task = make_task(cluster, IMAGE, done=done, id="t1", revision=done + 1, bytes_moved=4096, agency="")
    rows = list(task.steps)
    if done < len(rows):
        step_status = StepStatus.FAILED if status is TaskStatus.FAILED else StepStatus.RUNNING
        rows[done] = replace(rows[done], status=step_status, progress={"waiting_for": "7 shards", "shards_left": 7})
    if status is not TaskStatus.RUNNING:
        task = replace(task, status=status, ended_at=START + timedelta(minutes=len(rows)))
    message = "it did not start" if status is TaskStatus.FAILED else None
    return replace(task, **{"steps": tuple(rows), "fail_message": message, **changes})  # type: ignore[arg-type]


def serialize_task(task: Task, now: datetime = START) -> dict[str, Any]:
    """Return the task's JSON representation in the API."""
    return TaskDocument.from_task(task, now).model_dump(mode="json")


class FailingApplication:
    """A fake application that simulates a bug by raising the given error on every request."""

    name = "test"

    def __init__(self, error: type[BaseException]) -> None:
        self._error = error

    def send(self, _method: str, _path: str, _body: bytes | None) -> tuple[int, bytes]:
        raise self._error("a bug")

    def sleep(self, _seconds: float) -> None:
        """Do nothing."""
