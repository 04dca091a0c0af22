"""`shardlift check URL`: the verdict on a cluster that Shardlift did not create. And the HTML report of any check."""

from __future__ import annotations

from datetime import UTC, datetime
from pathlib import Path

import shardlift
from shardlift.cli.connection.client import Client, Document
from shardlift.cli.display.forecast import print_forecast
from shardlift.cli.display.output import print_findings, say, stdout
from shardlift.cli.display.summary import print_summary, verdict_of
from shardlift.errors import UsageError
from shardlift.text.printed import printable
from shardlift.text.readable import duration, size

_NAMES_MAX = 5


def of_known(client: Client, ref: str, found: Document, path: Document | None) -> Document:
    """Return the check of a cluster that Shardlift knows, with what `write_report` needs. `path`: its upgrade path."""
    cluster = client.get("clusters", ref, states=False)
    return found | {
        "cluster": cluster["name"],
        "running": [f"{cluster['engine']}:{cluster['version']}"],
        "target": client.get("images", found["image_id"])["reference"],
        "nodes": len(cluster["nodes"]),
        "summary": (path or found).get("summary"),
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
    found["runs"] = " and ".join(report["running"])
    if report.get("duration_low_s") is not None:
        found["duration"] = f"{duration(report['duration_low_s'])} to {duration(report['duration_high_s'])}"
    if report["forecast"] is not None:
        found["to copy"] = size(report["forecast"]["size_bytes"])
    if report.get("snapshots"):
        found["snapshots"] = snapshots(report)
    if report.get("read_first"):
        found["read first"] = report["read_first"]
    return found


def by_heading(report: Document) -> dict[str, list[Document]]:
    """Return the findings under their headings. The steps of the verdict say which warnings a person must mind."""
    to_mind = {step["rule"] for step in (report.get("summary") or {}).get("steps", ())} if report["ok"] else set()
    found: dict[str, list[Document]] = {"Fix first": [], "Mind on the hosts": [], "Good to know": []}
    for one in report["findings"]:
        warning = "Mind on the hosts" if one["rule"] in to_mind else "Good to know"
        found["Fix first" if one["severity"] == "block" else warning].append(one)
    return {title: findings for title, findings in found.items() if findings}


def print_verdict(report: Document) -> None:
    """Print the verdict, then what to fix, what to know, the plan, its cost, and the verdict again."""
    console = stdout()
    print_summary(report.get("summary"), steps=False)  # the findings have more
    for refusal in report["refused"]:
        console.print(f"not read: {printable(refusal)}", markup=False)
    for title, found in by_heading(report).items():
        console.print(f"{title}:", markup=False)
        print_findings(found)
        console.print()
    if report["forecast"] is not None:
        console.print("Plan:", markup=False)
        print_forecast(report["forecast"], report["plan"])
    for name, value in facts(report).items():
        console.print(printable(f"{name}: {value}"), markup=False)
    say(f"{verdict_of(report)} Shardlift has only read from the cluster, and stored nothing")


def write_report(report: Document, file: Path) -> None:
    """Write one HTML page that needs nothing else, for a change request. Raises UsageError if it cannot."""
    from jinja2 import Environment, PackageLoader, StrictUndefined  # noqa: PLC0415 - slow to import, and rarely needed

    pages = Environment(
        loader=PackageLoader("shardlift.cli"), autoescape=True, undefined=StrictUndefined, trim_blocks=True,
        finalize=printable,
    )  # fmt: skip
    text = pages.get_template("report.html").render(
        report=report,
        verdict=verdict_of(report),
        detail=(report.get("summary") or {}).get("detail"),
        facts=facts(report),
        findings=by_heading(report),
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
