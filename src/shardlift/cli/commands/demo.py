"""The `shardlift demo` command."""

from typing import Annotated

import typer

from shardlift.cli.connection.session import reject_url_option
from shardlift.cli.display.output import AsJson, print_notice
from shardlift.model import Strategy
from shardlift.model.values.releases import normalize_release
lazy from shardlift.cli.logging_setup import configure_logs
lazy from shardlift.demo.runner import DemoOptions, run_demo


def demo(
    context: typer.Context,
    *,
    source: Annotated[str, typer.Option("--from", help="Image that the cluster starts with.")] = "opensearch:2.19.4",
    target: Annotated[str, typer.Option("--to", help="Image to upgrade to.")] = "opensearch:3.4.0",
    nodes: Annotated[int, typer.Option(min=3, max=20, help="Number of nodes. Each needs about 700 MiB of memory.")] = 3,
    docs: Annotated[
        int, typer.Option(min=1, max=10_000_000, help="Number of documents to load before the upgrade.")
    ] = 40_000,
    strategy: Annotated[
        Strategy, typer.Option(help="Upgrade strategy. The demo uses the CSS API, where `auto` means `drain`.")
    ] = Strategy.DRAIN,
    keep: Annotated[bool, typer.Option("--keep", help="Keep the cluster and its state directory afterwards.")] = False,
    as_json: AsJson = False,
) -> None:
    """Start a real cluster, upgrade it under load, verify that no data was lost, and clean up."""
    reject_url_option(context)
    configure_logs()
    source, target = normalize_release(source), normalize_release(target)
    options = DemoOptions(
        source=source, target=target, nodes=nodes, documents=docs, strategy=strategy, keep_cluster=keep
    )
    raise typer.Exit(run_demo(options, print_notice, as_json=as_json))
