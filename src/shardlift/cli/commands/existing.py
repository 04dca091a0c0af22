"""The HTML report of an upgrade check, for a URL or a registered cluster."""

from __future__ import annotations

from datetime import UTC, datetime
from pathlib import Path

import shardlift
from shardlift.cli.commands.reports import policy_facts, save
from shardlift.cli.connection.client import Client, Document
from shardlift.cli.display.check import facts_of, verdict_of
from shardlift.text.printed import printable
from shardlift.text.readable import counted, release_name, size
from shardlift.text.remedy import list_findings


def of_known(client: Client, ref: str, found: Document, path: Document | None) -> Document:
    """Add the fields that `write_report` needs to a registered cluster's check. `path` is its upgrade path."""
    cluster = client.get("clusters", ref, states=False)
    return with_path(found, path) | {
        "cluster": cluster["name"],
        "running": [f"{cluster['engine']}:{cluster['version']}"],
        "target": client.get("images", found["image_id"])["reference"],
        "nodes": len(cluster["nodes"]),
        "refused": [],
    }


def with_path(found: Document, path: Document | None) -> Document:
    """Merge the verdict, findings and plan of an upgrade path, if there is one, into a check result."""
    if path is None:
        return {"summary": None} | found | {"path": None}
    findings = [one for hop in path["hops"] for one in list_findings(hop)]
    of_path = {"ok": path["ok"], "findings": findings, "forecast": path["hops"][0].get("forecast")}
    return found | of_path | {"summary": path.get("summary"), "path": path}


def facts(report: Document) -> dict[str, str]:
    """Return the labeled details for the report: cluster size, version and the facts of the summary."""
    found = {"Cluster": counted(report["nodes"], "node")}
    if "indices" in report:
        indices, copies = counted(report["indices"], "index", "indices"), report["shards"]
        found["Cluster"] += f", {indices}, {counted(copies, 'shard copy', 'shard copies')}"
    found["Version"] = " and ".join(map(release_name, report["running"]))
    found |= facts_of(report.get("summary") or {})
    if "policy" in report:
        found |= policy_facts(report["policy"], (report["path"]["hops"][0] if report["path"] else report)["plan"])
    return found | ({"Breaking changes": report["read_first"]} if report.get("read_first") else {})


def by_heading(report: Document) -> dict[str, list[Document]]:
    """Group the findings by report heading. A warning that appears in the summary's steps is a host issue."""
    to_mind = {step["rule"] for step in (report.get("summary") or {}).get("steps", ())} if report["ok"] else set()
    found: dict[str, list[Document]] = {"Blocking issues": [], "Host issues": [], "Warnings": []}
    for one in report["findings"]:
        warning = "Host issues" if one["rule"] in to_mind else "Warnings"
        found["Blocking issues" if one["severity"] == "block" else warning].append(one)
    return {title: findings for title, findings in found.items() if findings}


def write_report(report: Document, file: Path) -> None:
    """Write a self-contained HTML report, suitable for a change request. Raises UsageError on failure."""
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
        version=shardlift.__version__,  # read lazily, because it runs git in a source checkout
    )
    save(text, file, "--report")
