"""The HTML report of an upgrade check, for a URL or a registered cluster."""

from datetime import UTC, datetime
from pathlib import Path
from typing import TYPE_CHECKING

lazy from jinja2 import Environment, PackageLoader, StrictUndefined

import shardlift
from shardlift.cli.commands.reports import describe_policy_for_report, save_report
from shardlift.cli.connection.client import Document, NativeApiClient
from shardlift.cli.display.check import format_check_verdict, format_summary_facts
from shardlift.messages.formatting import format_release, format_size, merge_repeated_findings, pluralize
from shardlift.messages.quoting import to_printable
from shardlift.messages.remedy import list_findings

if TYPE_CHECKING:
    from shardlift.cli.connection import responses as api


def build_cluster_report(
    client: NativeApiClient, ref: str, check: api.UpgradeCheckAnswer, path: api.UpgradePathReportDocument | None
) -> Document:
    """Convert the check result of a registered cluster to the input for `write_report`.

    `path` is the upgrade path, if the upgrade needs one.
    """
    cluster = client.get("clusters", ref, states=False)
    return merge_upgrade_path(check, path) | {
        "cluster": cluster["name"],
        "running": [f"{cluster['engine']}:{cluster['version']}"],
        "target": fetch_release_reference(client, check["image_id"]),
        "nodes": len(cluster["nodes"]),
        "refused": [],
    }


def fetch_release_reference(client: NativeApiClient, image_id: str) -> str:
    """Return an image's `engine:version`. For a release that is not in the catalog, that is its ID."""
    return image_id if ":" in image_id else str(client.get("images", image_id)["reference"])


def merge_upgrade_path(check: api.CheckAnswer, path: api.UpgradePathReportDocument | None) -> Document:
    """Merge the verdict, findings and plan of an upgrade path, if there is one, into a check result."""
    if path is None:
        return {**check, "path": None}
    findings = [finding for hop in path["hops"] for finding in list_findings(hop)]
    path_fields = {"ok": path["ok"], "findings": findings, "forecast": path["hops"][0]["forecast"]}
    return {**check, **path_fields, "summary": path["summary"], "path": path}


def collect_report_facts(report: Document) -> dict[str, str]:
    """Return the report's details, such as the cluster size and version, keyed by label."""
    facts = {"Cluster": pluralize(report["nodes"], "node")}
    if "indices" in report:
        indices = pluralize(report["indices"], "index", "indices")
        copies = report["shards"]
        facts["Cluster"] += f", {indices}, {pluralize(copies, 'shard copy', 'shard copies')}"
    facts["Version"] = " and ".join(map(format_release, report["running"]))
    facts |= format_summary_facts(report["summary"])
    if "policy" in report:
        facts |= describe_policy_for_report(
            report["policy"], (report["path"]["hops"][0] if report["path"] else report)["plan"]
        )
    return facts | ({"Breaking changes": report["read_first"]} if report["read_first"] else {})


def group_findings(report: Document) -> dict[str, list[Document]]:
    """Group the findings by report heading.

    A warning is listed under "Host issues" if one of the summary's next steps refers to its rule.
    """
    host_rules = {step["rule"] for step in report["summary"]["steps"]} if report["ok"] else set()
    groups: dict[str, list[Document]] = {"Blocking issues": [], "Host issues": [], "Warnings": []}
    for finding in merge_repeated_findings(report["findings"]):
        warning = "Host issues" if finding["rule"] in host_rules else "Warnings"
        groups["Blocking issues" if finding["severity"] == "block" else warning].append(dict(finding))
    return {title: findings for title, findings in groups.items() if findings}


def write_report(report: Document, file: Path) -> None:
    """Write a self-contained HTML report, suitable for a change request. Raises UsageError on failure."""
    pages = Environment(
        loader=PackageLoader("shardlift.cli"), autoescape=True, undefined=StrictUndefined, trim_blocks=True,
        finalize=to_printable,
    )  # fmt: skip
    text = pages.get_template("report.html").render(
        report=report,
        verdict=format_check_verdict(report["summary"]),
        detail=report["summary"]["detail"],
        facts=collect_report_facts(report),
        findings=group_findings(report),
        size=format_size,
        at=f"{datetime.now(UTC):%Y-%m-%d %H:%M} UTC",
        version=shardlift.__version__,  # read lazily, because it runs git in a source checkout
    )
    save_report(text, file, "--report")
