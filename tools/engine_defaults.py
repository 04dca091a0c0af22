"""Record each release's defaults: `PYTHONPATH=. engine_defaults.py [RELEASE...]` updates tests/data/defaults.json.

The tool starts one real node of each minor version in the catalog that is not recorded yet, and of each given release.
It lists the settings that those releases add, because a new limit also changes the behavior. It then prints the changes
of each major hop, and the differences that `releases/changed_defaults.toml` has not reviewed.
"""

import asyncio
import os
import sys
from collections.abc import Sequence

import httpx
from engine_settings import list_latest_releases

from shardlift.comparison.defaults import diff_defaults
from shardlift.comparison.sandbox.defaults import fetch_defaults
from shardlift.demo.runner import QUICK_BOOT
from shardlift.model.comparison import Reply, Request
from tests.support import recorded_defaults
from tests.support.engine.cluster import run_real_cluster
from tests.support.recorded_defaults import Recording


async def record_release(reference: str) -> dict[str, str]:
    async with (
        run_real_cluster(reference, count=1) as cluster,
        httpx.AsyncClient(base_url=cluster.nodes[0].url, timeout=120, trust_env=False) as node,
    ):

        async def send_all(requests: Sequence[Request]) -> list[Reply]:
            responses = [await node.request(request.method, request.path, json=request.body) for request in requests]
            return [Reply(response.status_code, response.json()) for response in responses]

        defaults = await fetch_defaults(send_all)
    if defaults is None:
        raise SystemExit(f"{reference} did not report its defaults")
    return defaults


def print_major_hops(recording: Recording) -> None:
    """Print the changes between the latest releases of consecutive major versions."""
    latest = {release.partition(".")[0]: release for release in recording}
    for source, target in recorded_defaults.iter_steps({release: recording[release] for release in latest.values()}):
        differences = diff_defaults(recording[source], recording[target])
        warnings = recorded_defaults.list_warnings(source, target)
        added = sum(warning.old is None for warning in warnings)
        print(
            f"{source} to {target}: {len(differences)} differ; warnings: {len(warnings) - added} changed, {added} new"
        )
        for warning in warnings:
            print(f"  {warning.description}")


def main() -> None:
    os.environ.setdefault("SHARDLIFT_JVM_OPTIONS", QUICK_BOOT)
    recording = recorded_defaults.load_recording()
    missing = [image.reference for image in list_latest_releases() if image.reference not in recording]
    releases = dict.fromkeys([*sys.argv[1:], *missing])
    for reference in releases:
        recorded_defaults.save_recording(recording | {reference: asyncio.run(record_release(reference))})
        recording = recorded_defaults.load_recording()
    for source, target in recorded_defaults.iter_steps(recording):
        if target in releases:
            for setting in sorted(recording[target].keys() - recording[source].keys()):
                print(f"{target} adds {setting}: {recording[target][setting]}")
    print_major_hops(recording)
    silent = recorded_defaults.list_differences_without_warning(recording)
    for difference in sorted(silent - recorded_defaults.load_minor_differences()):
        print(f"Unreviewed: {difference}")


if __name__ == "__main__":
    main()
