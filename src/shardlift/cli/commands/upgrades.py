"""`shardlift check` and `shardlift upgrade`."""

from __future__ import annotations

import re
import shlex
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import Annotated
from urllib.parse import urlsplit

import typer

from shardlift.cli.commands.existing import of_known, write_report
from shardlift.cli.commands.groups import Others, SnapshotFirst, upgrade_group
from shardlift.cli.commands.tasks import Watch, begin_or_watch
from shardlift.cli.commands.upgrade_paths import (
    Reindex,
    Via,
    Yes,
    upgrade_by_path,
    upgrade_command,
    upgrade_path_or_none,
)
from shardlift.cli.connection.client import Client, Document
from shardlift.cli.connection.session import client_of, session_of
from shardlift.cli.display.activities import post_watched
from shardlift.cli.display.check import check_sheet
from shardlift.cli.display.layout import Sheet
from shardlift.cli.display.operations import pull_for
from shardlift.cli.display.output import AsJson, print_json, print_warnings, stdout
from shardlift.cli.options.common import ByHand, ClusterRef, Downtime, Gate, HostCommand, Verbose, Window, policy_body
from shardlift.cli.options.completion import cluster_names
from shardlift.cli.options.login import (
    ApiKeyFile,
    Ca,
    ClientCert,
    Fingerprint,
    Insecure,
    PasswordFile,
    TokenFile,
    User,
    access_of,
)
from shardlift.errors import NotFoundError, RefusedError, ShardliftError, UsageError
from shardlift.hosts.kinds import kind_of
from shardlift.model import Policy, Strategy, Version
from shardlift.planning.downtime_request import require_fitting
from shardlift.text.printed import command, named
from shardlift.text.readable import release_name

Options = Mapping[str, object]
ClusterOrUrl = Annotated[
    str, typer.Argument(help="Cluster name or ID, or the URL of any existing cluster.", autocompletion=cluster_names)
]
Report = Annotated[Path | None, typer.Option(help="Also write the result to this HTML file.")]
To = Annotated[
    str | None,
    typer.Option(
        "--to", help="Target, such as 3.8 or opensearch:3.8.0. `check` defaults to the latest version within one hop."
    ),
]
How = Annotated[Strategy | None, typer.Option(help="Upgrade strategy. Defaults to the cluster's strategy.")]
BatchSize = Annotated[int, typer.Option(min=1, help="Maximum number of nodes to upgrade at the same time.")]
BackupCheck = Annotated[
    bool, typer.Option("--backup-check", help="Refuse the upgrade unless every index is in a snapshot.")
]
Canary = Annotated[
    bool | None,
    typer.Option(
        "--canary/--no-canary",
        help="Upgrade one node first. It receives no shards until `task approve`. Default for adopted clusters.",
    ),
]
Commands = Annotated[
    bool,
    typer.Option("--commands", help="Print all requests and commands for the upgrade, in order, without starting it."),
]
Rehearse = Annotated[
    bool | None,
    typer.Option(
        "--rehearse/--no-rehearse",
        help="First start a sandboxed copy of each node with the target version. Default for `upgrade`.",
    ),
]
LoadCheck = Annotated[
    bool, typer.Option("--load-check", help="Refuse the upgrade while the nodes are under heavy load.")
]


def check(
    context: typer.Context,
    cluster: ClusterOrUrl,
    *,
    to: To = None,
    strategy: How = None,
    batch_size: BatchSize = 1,
    backup_check: BackupCheck = False,
    load_check: LoadCheck = False,
    canary: Canary = None,
    rehearse: Rehearse = None,
    gate: Gate = None,
    window: Window = None,
    via: Via = None,
    downtime: Downtime = False,
    snapshot: SnapshotFirst = False,
    user: User = None,
    password_file: PasswordFile = None,
    api_key_file: ApiKeyFile = None,
    token_file: TokenFile = None,
    client_cert: ClientCert = None,
    ca: Ca = None,
    fingerprint: Fingerprint = None,
    insecure: Insecure = False,
    report: Report = None,
    as_json: AsJson = False,
) -> None:
    """Run all checks and a dry run of the plan. Makes no changes. Exits with code 3 if a rule blocks the upgrade.

    With a URL, such as https://node:9200, this checks a cluster that has not been adopted, and stores nothing.

    Without --to, the target is the latest version within one upgrade. If --to requires several upgrades, this shows the
    upgrade path that `upgrade` would offer.
    """
    client = client_of(context)
    body: Document = {"strategy": strategy, "batch_size": batch_size, "backup_check": backup_check}
    body |= {} if to is None else {"image": to}
    if ":" in cluster:  # no name has one, and people forget https://
        if rehearse:
            raise UsageError(
                "a rehearsal requires access to the hosts",
                field="--rehearse",
                value=cluster,
                remedy="run `shardlift cluster adopt NAME URL --ssh USER@`, then check NAME",
            )
        if snapshot or gate or window:
            raise UsageError(
                "--snapshot, --gate and --window require an adopted cluster",
                field="cluster",
                value=cluster,
                remedy="run `shardlift cluster adopt NAME URL`, then check NAME",
            )
        require_fitting(Policy(canary=bool(canary), downtime=downtime))
        access = access_of(
            cluster, user=user, password_file=password_file, api_key_file=api_key_file, token_file=token_file,
            client_cert=client_cert, ca=ca, fingerprint=fingerprint, insecure=insecure,
        )  # fmt: skip
        asked = access | body | {"strategy": strategy or Strategy.AUTO} | ({"downtime": True} if downtime else {})
        login: dict[str, object] = {"--user": user, "--password-file": password_file, "--api-key-file": api_key_file}
        login |= {"--token-file": token_file, "--client-cert": client_cert}
        trust = {"--ca": ca, "--fingerprint": fingerprint, "--insecure": "" if insecure else None}
        raise typer.Exit(_check_url(client, asked, report, (login, trust), as_json=as_json))
    policy = policy_body(canary=canary, gate=gate, window=window, by_hand=False, host_command=None, downtime=downtime)
    body |= {"via": via or [], "load_check": load_check, "rehearse": rehearse, "policy": policy}
    body |= {"snapshot": snapshot}
    found = post_watched(client, cluster, "checks", body=_single_hop(body))
    path = upgrade_path_or_none(client, cluster, body | {"image": to or found["image_id"]}) if to or via else None
    if as_json:
        print_json(found | {"route": path})
    else:
        _print_check(client, cluster, body, found, path)
    if report is not None:
        write_report(of_known(client, cluster, found, path) | {"policy": policy}, report)
    if not found["ok"]:
        raise typer.Exit(RefusedError.exit_code)


def _single_hop(body: Document) -> Document:
    """Return the request without the fields that only an upgrade path has."""
    return {name: value for name, value in body.items() if name not in {"via", "reindex"}}


def _print_check(client: Client, ref: str, body: Document, found: Document, path: Document | None) -> None:
    """Print the check, or that of the upgrade path instead, and the command that begins the same upgrade."""
    cluster, shown = client.get("clusters", ref, states=False), path or found
    sheet = check_sheet(shown, cluster["name"])
    state = (shown.get("summary") or {}).get("state")
    if not found["ok"] and (shown["ok"] or state == "ok"):
        why = "the target requires more than one upgrade" if path else "there is nothing to upgrade"
        sheet.text(f"The exit code is 3, because {why}.")
    if (shown["ok"] and (path or found["plan"])) or found.get("downtime_forecast"):
        target = body.get("image") or client.get("images", found["image_id"])["reference"]
        policy = body["policy"] | {"by_hand": kind_of(cluster["driver"]).by_hand}
        if found.get("downtime_forecast"):
            body, policy = body | {"strategy": None, "batch_size": 1}, policy | {"downtime": True, "canary": None}
        start = upgrade_command(ref, body | {"image": target, "policy": policy}, "--watch")
        lead = "Start the upgrade:" if state == "ok" else "Then start the upgrade:"
        sheet.blank().text("To upgrade with a full-cluster restart:" if not shown["ok"] else lead).command(start)
    sheet.print()


def _check_url(
    client: Client, body: Document, file: Path | None, options: tuple[Options, Options], *, as_json: bool
) -> int:
    found = client.post("checks", body=body)
    if as_json:
        print_json(found)
    else:
        sheet = check_sheet(found, found["cluster"])
        if found.get("adopt_with"):
            _suggest_adoption(sheet, found, body["urls"][0], *options)
        sheet.print()
    if file is not None:
        write_report(found, file)
    return 0 if found["ok"] else RefusedError.exit_code


def _suggest_adoption(sheet: Sheet, found: Document, url: str, login: Options, trust: Options) -> None:
    """Add the command that adopts containers or local nodes, with the same credentials."""
    name = re.sub(r"^[^A-Za-z]+|[^A-Za-z0-9._-]", "", found["cluster"])[:32] or "cluster"
    words: list[object] = [url, "--here"]
    lead, options = "The nodes run on this machine.", {**login, **trust}
    if found["adopt_with"] == "compose":
        lead, options = "The nodes run in containers.", {**login}
        words = ["--compose", "DIRECTORY", *([] if found["is_local"] else ["--ssh", f"USER@{urlsplit(url).hostname}"])]
    words += [word for option, value in options.items() if value is not None for word in (option, value) if word]
    sheet.blank().text(f"{lead} To get a rehearsal and a rollback, adopt the cluster:")
    sheet.command(command("shardlift cluster adopt {}", name) + "".join(f" {shlex.quote(str(word))}" for word in words))


def _no_target(client: Client, ref: str) -> UsageError:
    """Return the error for an upgrade without --to. It lists the releases that one upgrade reaches."""
    remedy = "add --to with a version from `shardlift image list`"
    with suppress(ShardliftError):  # the wrong usage comes first
        kinds = (client.get("clusters", ref, "targets", upgrade_type=one) for one in ("cross", "same", "cross-engine"))
        found = [sorted(page["images"], key=lambda one: Version.parse(one["version"]), reverse=True) for page in kinds]
        images = [image for page in found for image in page]
        if not images:
            return UsageError(f"--to is missing, and there is no known newer version for {ref}", remedy=remedy)
        versions: dict[str, dict[str, None]] = {}
        for image in images:
            versions.setdefault(release_name(image["reference"]).partition(" ")[0], {})[image["version"]] = None
        possible = "; or ".join(f"{engine} {', '.join(numbers)}" for engine, numbers in versions.items())
        remedy = f"choose one, for example `{command('shardlift upgrade {} --to {}', ref, images[0]['reference'])}`"
        return UsageError(f"--to is missing. {ref} can be upgraded directly to {possible}", remedy=remedy)
    return UsageError("--to is missing", remedy=remedy)


def upgrade(
    context: typer.Context,
    cluster: ClusterRef,
    others: Others = None,
    *,
    to: To = None,
    strategy: How = None,
    batch_size: BatchSize = 1,
    backup_check: BackupCheck = False,
    load_check: LoadCheck = False,
    canary: Canary = None,
    rehearse: Rehearse = None,
    gate: Gate = None,
    window: Window = None,
    via: Via = None,
    downtime: Downtime = False,
    by_hand: ByHand = False,
    host_command: HostCommand = None,
    reindex: Reindex = False,
    snapshot: SnapshotFirst = False,
    commands: Commands = False,
    yes: Yes = False,
    watch: Watch = False,
    _: Verbose = False,
    as_json: AsJson = False,
) -> None:
    """Run all checks, then upgrade all nodes of a cluster.

    If the target requires several upgrades, or with --via, this shows the upgrade path and prompts before it starts.

    With --downtime, this does a full-cluster restart, which `task rollback` can undo until you run `task finalize`.
    """
    session, client = session_of(context), client_of(context)
    if ":" in cluster:  # no name has one. The URL is not repeated, because it may contain a password
        raise NotFoundError(
            "`upgrade` takes the name of an adopted cluster, not a URL",
            remedy="run `shardlift cluster adopt NAME URL --ssh USER@`, which does not change the cluster, "
            f"and then `{command('shardlift upgrade NAME --to {}', to or 'VERSION')}`",
        )
    if to is None:
        raise _no_target(client, cluster)
    policy = policy_body(
        canary=canary, gate=gate, window=window, by_hand=by_hand, host_command=host_command, downtime=downtime
    )
    body: Document = {"image": to, "strategy": strategy, "batch_size": batch_size, "backup_check": backup_check}
    body |= {"via": via or [], "load_check": load_check, "rehearse": rehearse, "policy": policy, "reindex": reindex}
    if others or snapshot:
        refs, body = [cluster, *(others or ())], body | {"snapshot": snapshot}
        raise typer.Exit(upgrade_group(session, refs, body, commands=commands, yes=yes, watch=watch, as_json=as_json))
    if commands:
        print_runbook(client.post("clusters", cluster, "runbook", body=_single_hop(body)), as_json=as_json)
        return
    path = upgrade_path_or_none(client, cluster, body)
    if path is not None:
        raise typer.Exit(upgrade_by_path(session, cluster, body, path, yes=yes, watch=watch, as_json=as_json))
    pull_for(client, cluster, to)
    task = post_watched(client, cluster, "upgrade", body=_single_hop(body))
    print_warnings(task, cluster)
    raise typer.Exit(begin_or_watch(session, task, watch=watch, as_json=as_json))


def print_runbook(found: Document, *, as_json: bool) -> None:
    """Print requests and commands, for a change request or for a person. Each node has its own heading."""
    if as_json:
        print_json(found)
        return
    sheet, heading = Sheet(stdout(), prose=True), None
    for action in found["actions"]:
        if action["node"] != heading:
            after = "Before the first node" if heading is None else "After the last node"
            sheet.blank().text(f"## {named(action['node']) if action['node'] else after}", style="bold").blank()
            heading = action["node"]
        where = named(action["where"]) if action["where"] == action["node"] else action["where"]
        if sheet.console.is_terminal and not action.get("in_words"):
            sheet.text(f"- {where}:").command(action["command"], indent=4)
        else:
            sheet.text(f"- {where}: {action['command']}", hang=2)
        if action["until"]:
            sheet.text(f"until {action['until']}", indent=2)
    sheet.print()
