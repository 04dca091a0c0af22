"""Typer's callbacks that complete values. Each is named `complete_KIND`, from which the index takes the kind."""

import typer

from shardlift.cli.completion.values import complete_value


def complete_cluster_name(context: typer.Context, incomplete: str) -> list[str]:
    return _complete("cluster_name", context, incomplete)


def complete_snapshot_name(context: typer.Context, incomplete: str) -> list[str]:
    return _complete("snapshot_name", context, incomplete)


def complete_target_version(context: typer.Context, incomplete: str) -> list[str]:
    return _complete("target_version", context, incomplete)


def _complete(kind: str, context: typer.Context, incomplete: str) -> list[str]:
    # While an option still lacks its value, positional arguments are left unparsed in `context.args`.
    cluster = str(context.params.get("cluster") or next(iter(context.args), ""))
    return complete_value(kind, cluster, incomplete, is_remote=bool(context.find_root().params.get("url")))
