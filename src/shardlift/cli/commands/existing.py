"""`shardlift check URL`: the verdict on a cluster that Shardlift did not create. And the HTML report of any check."""

from __future__ import annotations

from datetime import UTC, datetime
from pathlib import Path

import shardlift
from shardlift.cli.connection.client import Client, Document
from shardlift.cli.display.forecast import print_forecast
from shardlift.cli.display.output import print_findings, say, stdout
from shardlift.errors import UsageError
from shardlift.text.printed import printable
from shardlift.text.readable import duration, folded, size

_NAMES_MAX = 5


def verdict(report: Document) -> tuple[str, str | None]:
    """Return the result in one sentence, and what to do if no finding says it."""
    name, running, wanted = report["cluster"], " and ".join(report["running"]), report["target"]
    blocking = sum(finding["severity"] == "block" for finding in folded(report["findings"]))
    if report["upgraded"] == report["nodes"]:
        return f"All nodes of {name} run {wanted} already.", None
    if report["restarting"] is not None:
        remedy = "wait until all nodes are back and shard allocation is on, then check again"
        said = f"Someone seems to be restarting the nodes of {name}: {report['restarting']}."
        return said, f"{remedy}; if nobody restarts nodes, fix what follows"
    if blocking and report["refused"]:
        return (
            f"Shardlift cannot judge {name}: the login lacks a privilege.",
            "give the login the role that `shardlift cluster role` prints, then check again",
        )
    if blocking:
        problems = f"{blocking} problem{'s' if blocking > 1 else ''}"
        return f"{name} cannot go from {running} to {wanted} yet: fix {problems} first.", None
    if report["upgraded"]:
        left = report["nodes"] - report["upgraded"]
        return f"{name} is halfway to {wanted}, and can go on now: {left} of {report['nodes']} nodes to upgrade.", None
    return f"{name} can go from {running} to {wanted} now.", None


def of_known(client: Client, ref: str, found: Document, path: Document | None) -> Document:
    """Return the check of a cluster that Shardlift knows, with what `write_report` needs. `path`: its upgrade path."""
    cluster = client.get("clusters", ref, states=False)
    return found | {
        "cluster": cluster["name"],
        "running": [f"{cluster['engine']}:{cluster['version']}"],
        "target": client.get("images", found["image_id"])["reference"],
        "nodes": len(cluster["nodes"]),
        "upgraded": sum(node["image_id"] == found["image_id"] for node in cluster["nodes"]),
        "restarting": None,
        "refused": [],
        "path": path,
    }


def snapshots(report: Document) -> str:
    """Return how old the newest snapshots are, since an upgrade cannot be undone without them.

    The report of a restart, a replacement or a change of zones has the field `move`.
    """
    found = report["snapshots"]
    risk = "" if "move" in report else ", and an upgrade cannot be undone without one"
    if found["missing"] is None:
        return f"unknown{risk}"
    if found["missing"]:
        names = ", ".join(found["missing"][:_NAMES_MAX]) + (", ..." if len(found["missing"]) > _NAMES_MAX else "")
        return f"{len(found['missing'])} of {found['indices']} indices are in none ({names}){risk}"
    if found["oldest_at"] is None:
        return f"all {found['indices']} indices are in one"
    age_s = (datetime.now(UTC) - datetime.fromisoformat(found["oldest_at"])).total_seconds()
    return f"all {found['indices']} indices are in one; the oldest is that of {found['oldest']}, {duration(age_s)} old"


def facts(report: Document) -> dict[str, str]:
    """Return size of the cluster and expected effort, for people."""
    found = {"cluster": f"{report['nodes']} nodes"}
    if "indices" in report:
        found["cluster"] += f", {report['indices']} indices, {report['shards']} shard copies"
    if report.get("duration_low_s") is not None:
        found["duration"] = f"{duration(report['duration_low_s'])} to {duration(report['duration_high_s'])}"
    if report["forecast"] is not None:
        found["to copy"] = size(report["forecast"]["size_bytes"])
    if report.get("snapshots"):
        found["snapshots"] = snapshots(report)
    if report.get("read_first"):
        found["read first"] = report["read_first"]
    return found


def print_verdict(report: Document) -> None:
    """Print the verdict, then what to fix, what to know, the plan, its cost, and the verdict again."""
    console = stdout()
    sentence, remedy = verdict(report)
    console.print(printable(sentence), style="bold", markup=False)
    if remedy is not None:
        console.print(f"  remedy: {remedy}", markup=False)
    for refusal in report["refused"]:
        console.print(f"  not read: {printable(refusal)}", markup=False)
    for severity, title in (("block", "Fix first"), ("warn", "Good to know")):
        found = [finding for finding in report["findings"] if finding["severity"] == severity]
        if found:
            console.print(f"\n{title}:", markup=False)
            print_findings(found)
    if report["forecast"] is not None:
        console.print("\nPlan:", markup=False)
        print_forecast(report["forecast"], report["plan"])
    for name, value in facts(report).items():
        console.print(printable(f"{name}: {value}"), markup=False)
    say(f"{sentence} Shardlift has only read from the cluster, and stored nothing")


def write_report(report: Document, file: Path) -> None:
    """Write one HTML page that needs nothing else, for a change request. Raises UsageError if it cannot."""
    from jinja2 import Environment, PackageLoader, StrictUndefined  # noqa: PLC0415 - slow to import, and rarely needed

    pages = Environment(
        loader=PackageLoader("shardlift.cli"), autoescape=True, undefined=StrictUndefined, trim_blocks=True,
        finalize=printable,
    )  # fmt: skip
    sentence, remedy = verdict(report)
    text = pages.get_template("report.html").render(
        report=report,
        verdict=sentence,
        remedy=remedy,
        facts=facts(report),
        size=size,
        at=f"{datetime.now(UTC):%Y-%m-%d %H:%M} UTC",
        version=shardlift.__version__,  # only now, because a checkout asks git for it
    )
    try:
        file.write_text(text, "utf-8")
    except OSError as error:
        raise UsageError(
            f"{file} cannot be written: {error.strerror}",
            field="--report",
            value=str(file),
            remedy="name a file in a folder that you can write to",
        ) from None
    say(f"the report is in {file}")
