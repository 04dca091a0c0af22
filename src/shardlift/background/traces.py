"""OpenTelemetry traces built from the journal: one trace per task run, with one span per sub-step."""

import os
from datetime import datetime

lazy from opentelemetry.exporter.otlp.proto.http.trace_exporter import OTLPSpanExporter
lazy from opentelemetry.sdk.resources import Resource
lazy from opentelemetry.sdk.trace import ReadableSpan, TracerProvider
lazy from opentelemetry.sdk.trace.export import SpanExportResult
lazy from opentelemetry.trace import Status, StatusCode, set_span_in_context

from shardlift import __version__
from shardlift.model import StepStatus, Task, TaskStatus

_NANOSECONDS = 10**9


def is_tracing_enabled() -> bool:
    """Return whether an OTLP endpoint is configured and the `otel` extra is installed."""
    if not os.environ.get("OTEL_EXPORTER_OTLP_ENDPOINT"):
        return False
    try:
        import opentelemetry.exporter.otlp.proto.http.trace_exporter  # noqa: F401, PLC0415 - optional dependency
    except ImportError:
        return False
    return True


def send_trace(task: Task, cluster: str) -> None:
    """Send a finished task's trace over OTLP/HTTP. This call blocks, and raises ConnectionError on failure."""

    def make_status(text: str | None, *, failed: bool) -> Status:
        return Status(StatusCode.ERROR, text) if failed else Status(StatusCode.OK)

    resource = Resource.create({"service.name": "shardlift", "service.version": __version__})
    tracer = TracerProvider(resource=resource, shutdown_on_exit=False).get_tracer("shardlift")
    end = task.ended_at or task.created_at
    root_span = tracer.start_span(
        f"{task.kind.lower()} {cluster}",
        start_time=_to_nanoseconds(task.created_at),
        attributes={"task": task.id, "cluster": cluster, "status": task.status, "bytes_moved": task.bytes_moved},
    )
    root_span.set_status(make_status(task.fail_message, failed=task.status is not TaskStatus.SUCCESS))
    spans = [root_span]
    for row in task.steps:
        if row.begin is not None:
            spans.append(
                tracer.start_span(
                    row.name,
                    set_span_in_context(root_span),
                    start_time=_to_nanoseconds(row.begin),
                    attributes={"node": row.node, "order": row.order, "attempts": row.attempts},
                )
            )
            spans[-1].set_status(make_status(row.desc, failed=row.status is StepStatus.FAILED))
            spans[-1].end(_to_nanoseconds(row.end or end))
    root_span.end(_to_nanoseconds(end))
    sent = OTLPSpanExporter().export([span for span in spans if isinstance(span, ReadableSpan)])
    if sent is not SpanExportResult.SUCCESS:
        raise ConnectionError("the receiver rejected the trace")


def _to_nanoseconds(at: datetime) -> int:
    return int(at.timestamp() * _NANOSECONDS)
