"""The `shardlift check` and `shardlift upgrade` commands."""

from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any

import typer

from shardlift.cli.commands.check_report import build_cluster_report, fetch_release_reference, write_report
from shardlift.cli.commands.groups import OtherClusters, upgrade_group
from shardlift.cli.commands.idempotent_upgrade import upgrade_if_needed
from shardlift.cli.commands.upgrade_paths import Reindex, Via, Yes
from shardlift.cli.commands.upgrade_start import (
    check_upgrade_path,
    resolve_upgrade_kind,
    strip_upgrade_path_fields,
    upgrade_cluster,
    warn_about_unused_rebuild,
)
from shardlift.cli.commands.url_check import check_url
from shardlift.cli.connection.client import Document, NativeApiClient
from shardlift.cli.connection.lookups import find_unfinished_path
from shardlift.cli.connection.session import Session, get_api_client, get_cli_session, make_preparation_timeout_error
from shardlift.cli.display.activities import make_progress_post
from shardlift.cli.display.check import get_check_summary, render_check_report
from shardlift.cli.display.outcome import CommandResult, add_task_fields
from shardlift.cli.display.output import AsJson, print_json, print_notice
from shardlift.cli.display.runbook import print_runbook
from shardlift.cli.display.upgrade_path import format_path_watch_command
from shardlift.cli.options.common import (
    ByHand,
    ClusterRef,
    Downtime,
    Gate,
    HostCommand,
    IgnoreRule,
    Repository,
    SystemIndices,
    Verbose,
    Window,
    build_policy_body,
    read_policy_options,
)
from shardlift.cli.options.completion import complete_cluster_name, complete_target_version
from shardlift.cli.options.credentials import (
    ApiKeyFile,
    Ca,
    ClientCert,
    Fingerprint,
    Insecure,
    PasswordFile,
    TokenFile,
    User,
    build_cluster_access,
)
from shardlift.cli.options.watch_options import Timeout, Until, Watch
from shardlift.errors import NotFoundError, RefusedError, ShardliftError, UsageError
from shardlift.hosts.kinds import get_cluster_type
from shardlift.messages.formatting import format_release
from shardlift.messages.quoting import command
from shardlift.messages.remedy import advise
from shardlift.model import Policy, Strategy, Version
from shardlift.model.policy import POLICY_OPTIONS, select_set_options
from shardlift.model.requests import RULE_FLAGS, UpgradeKind
from shardlift.model.upgrade_command import format_upgrade_command
from shardlift.planning.full_restart_options import validate_full_restart_options

if TYPE_CHECKING:
    from shardlift.cli.connection import responses as api

_URL_POLICY_FIELDS = ("canary", "downtime")  # all that a check by URL accepts

ClusterOrUrl = Annotated[
    str,
    typer.Argument(
        help="Cluster name or ID, or the URL of any existing cluster.", autocompletion=complete_cluster_name
    ),
]
Report = Annotated[Path | None, typer.Option(help="Also write the result to this HTML file.")]
TargetOption = Annotated[
    str | None,
    typer.Option(
        "--to",
        help="Target, such as 3.8 or opensearch:3.8.0.",
        autocompletion=complete_target_version,
    ),
]
StrategyOption = Annotated[Strategy | None, typer.Option(help="Upgrade strategy. Defaults to the cluster's strategy.")]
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
        help="First start a sandboxed copy of each node with the target version. Default with host access.",
    ),
]
RehearseInCheck = Annotated[
    bool | None,
    typer.Option("--rehearse/--no-rehearse", help="Also start a sandboxed copy of each node with the target version."),
]
SnapshotFirst = Annotated[
    bool | None,
    typer.Option(
        "--snapshot/--no-snapshot",
        help="Take a snapshot before each irreversible step. Default; if given, --backup-check runs after the first.",
    ),
]
SnapshotInCheck = Annotated[
    bool | None,
    typer.Option("--snapshot/--no-snapshot", help="Check an upgrade that takes a snapshot, as by default, or none."),
]
RepositoryInCheck = Annotated[str, typer.Option(metavar="NAME", help="Snapshot repository to check. It is not stored.")]
LoadCheck = Annotated[
    bool, typer.Option("--load-check", help="Refuse the upgrade while the nodes are under heavy load.")
]
IfNeeded = Annotated[
    bool,
    typer.Option(
        "--if-needed",
        help="Succeed if all nodes run the target, attach to a running upgrade, and never repeat one that ended early.",
    ),
]


def check(
    context: typer.Context,
    cluster: ClusterOrUrl,
    *,
    to: TargetOption = None,
    strategy: StrategyOption = None,
    batch_size: BatchSize = 1,
    backup_check: BackupCheck = False,  # noqa: ARG001 - see `_build_body`
    load_check: LoadCheck = False,  # noqa: ARG001
    ignore_rule: IgnoreRule = None,
    _canary: Canary = None,
    rehearse: RehearseInCheck = None,
    _gate: Gate = None,
    _window: Window = None,
    via: Via = None,
    _downtime: Downtime = False,
    snapshot: SnapshotInCheck = None,  # noqa: ARG001
    repository: RepositoryInCheck = "",  # noqa: ARG001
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
    client = get_api_client(context)
    body = _build_body(context, strategy, batch_size, via, ignore_rule) | ({} if to is None else {"image": to})
    if ":" in cluster:  # names never contain a colon, and users often omit https://
        policy = read_policy_options(context)
        _refuse_options_for_url(cluster, policy, rehearse=bool(rehearse))
        validate_full_restart_options(Policy(**policy))
        access = build_cluster_access(
            cluster, user=user, password_file=password_file, api_key_file=api_key_file, token_file=token_file,
            client_cert=client_cert, ca=ca, fingerprint=fingerprint, insecure=insecure,
        )  # fmt: skip
        options = body | {name: policy.get(name) for name in _URL_POLICY_FIELDS}
        url_body = access | {name: value for name, value in options.items() if value is not None}
        credentials: dict[str, object] = {
            "--user": user,
            "--password-file": password_file,
            "--api-key-file": api_key_file,
        }
        credentials |= {"--token-file": token_file, "--client-cert": client_cert}
        trust = {"--ca": ca, "--fingerprint": fingerprint, "--insecure": "" if insecure else None}
        raise typer.Exit(check_url(client, url_body, report, (credentials, trust), as_json=as_json))
    body |= {"rehearse": rehearse, "policy": build_policy_body(context)}
    if code := _check_adopted_cluster(client, cluster, body, report, as_json=as_json):
        raise typer.Exit(code)


def _refuse_options_for_url(url: str, policy: Document, *, rehearse: bool) -> None:
    if rehearse:
        raise UsageError(
            "a rehearsal requires access to the hosts",
            field="--rehearse",
            value=url,
            remedy=advise("run `shardlift cluster adopt NAME URL --ssh USER@`, then check NAME"),
        )
    if flags := [POLICY_OPTIONS[name].flag for name in select_set_options(policy) if name not in _URL_POLICY_FIELDS]:
        raise UsageError(
            f"{' and '.join(flags)} {'require' if flags[1:] else 'requires'} an adopted cluster",
            field="cluster",
            value=url,
            remedy=advise("run `shardlift cluster adopt NAME URL`, then check NAME"),
        )


def _check_adopted_cluster(
    client: NativeApiClient, cluster: str, body: Document, report: Path | None, *, as_json: bool
) -> int:
    """Check an adopted cluster, print the result and return the exit code."""
    post = make_progress_post(client, cluster)
    result = post("clusters", cluster, "checks", body=strip_upgrade_path_fields(body))
    path_body = body | {"image": body.get("image") or result["image_id"]}
    has_target = body.get("image") or body["via"]
    has_path = has_target and resolve_upgrade_kind(client, cluster, path_body) is UpgradeKind.PATH
    path = check_upgrade_path(client, cluster, path_body) if has_path else None
    result["ok"] = result["ok"] and (path is None or path["ok"])
    if as_json:
        print_json({**result, "route": path})
    else:
        _print_check_result(client, cluster, body, result, path)
    if report is not None:
        write_report(build_cluster_report(client, cluster, result, path) | {"policy": body["policy"]}, report)
    return 0 if result["ok"] else RefusedError.exit_code


def _build_body(
    context: typer.Context, strategy: Strategy | None, batch_size: int, via: list[str] | None, ignored: list[str] | None
) -> Document:
    """Build the request fields shared by `check` and `upgrade`.

    The options listed in `RULE_FLAGS`, and those for the snapshot, are read by name from the Typer context.
    """
    flags = {name: context.params[name] for name in (*RULE_FLAGS, "snapshot", "repository")}
    return {"strategy": strategy, "batch_size": batch_size, "via": via or [], "ignore_rules": ignored or [], **flags}


def _print_check_result(
    client: NativeApiClient,
    ref: str,
    body: Document,
    result: api.UpgradeCheckAnswer,
    path: api.UpgradePathReportDocument | None,
) -> None:
    """Print a check result, followed by the command that starts the upgrade.

    If `path` is given, the check result of that upgrade path is printed instead of `result`.
    """
    cluster = client.get("clusters", ref, states=False)
    shown = path or result
    output = render_check_report(shown, cluster["name"])
    state = get_check_summary(shown)["state"]
    if not result["ok"] and (shown["ok"] or state == "ok"):
        reason = "the target requires more than one upgrade" if path else "there is nothing to upgrade"
        output.text(f"The exit code is 3, because {reason}.")
    if (unfinished := find_unfinished_path(client, ref)) is not None:
        output.add_blank_line().text("An upgrade is already in progress. To continue it:")
        output.command(format_path_watch_command(unfinished, ref))
    elif (shown["ok"] and (path or result["plan"])) or result["downtime_forecast"]:
        target = body.get("image") or fetch_release_reference(client, result["image_id"])
        policy = body["policy"] | {"by_hand": get_cluster_type(cluster["driver"]).by_hand}
        if result["downtime_forecast"]:
            body, policy = body | {"strategy": None, "batch_size": 1}, policy | {"downtime": True, "canary": None}
        start = format_upgrade_command(ref, body | {"image": target, "policy": policy}, "--watch")
        lead = "Start the upgrade:" if state == "ok" else "Then start the upgrade:"
        heading = lead if shown["ok"] else "To upgrade with a full-cluster restart:"
        output.add_blank_line().text(heading).command(start)
    output.print()


def _make_missing_target_error(client: NativeApiClient, ref: str) -> UsageError:
    """Build the error for a missing --to option, listing the releases that a single upgrade can reach."""
    remedy = advise("add --to with a version from `shardlift image list`")
    with suppress(ShardliftError):  # the usage error takes precedence
        kinds = (
            client.get("clusters", ref, "targets", upgrade_type=upgrade_type)
            for upgrade_type in ("cross", "same", "cross-engine")
        )
        image_lists = [
            sorted(page["images"], key=lambda entry: Version.parse(entry["version"]), reverse=True) for page in kinds
        ]
        images = [image for page in image_lists for image in page]
        if not images:
            return UsageError(f"--to is missing, and there is no known newer version for {ref}", remedy=remedy)
        versions: dict[str, dict[str, None]] = {}
        for image in images:
            versions.setdefault(format_release(image["reference"]).partition(" ")[0], {})[image["version"]] = None
        possible = "; or ".join(f"{engine} {', '.join(numbers)}" for engine, numbers in versions.items())
        remedy = advise(
            "choose one, for example `{}`", command("shardlift upgrade {} --to {}", ref, images[0]["reference"])
        )
        return UsageError(f"--to is missing. {ref} can be upgraded directly to {possible}", remedy=remedy)
    return UsageError("--to is missing", remedy=remedy)


def upgrade(
    context: typer.Context,
    cluster: ClusterRef,
    others: OtherClusters = None,
    *,
    to: TargetOption = None,
    strategy: StrategyOption = None,
    batch_size: BatchSize = 1,
    backup_check: BackupCheck = False,  # noqa: ARG001 - see `_build_body`
    load_check: LoadCheck = False,  # noqa: ARG001
    ignore_rule: IgnoreRule = None,
    _canary: Canary = None,
    rehearse: Rehearse = None,
    _gate: Gate = None,
    _window: Window = None,
    via: Via = None,
    _downtime: Downtime = False,
    _by_hand: ByHand = False,
    _host_command: HostCommand = None,
    reindex: Reindex = False,
    system_indices: SystemIndices = False,
    snapshot: SnapshotFirst = None,  # noqa: ARG001
    repository: Repository = "",  # noqa: ARG001
    commands: Commands = False,
    if_needed: IfNeeded = False,
    yes: Yes = False,
    watch: Watch = False,
    _until: Until = None,
    _timeout: Timeout = None,
    _: Verbose = False,
    as_json: AsJson = False,
) -> None:
    """Run all checks, take a snapshot, then upgrade all nodes of a cluster.

    If the target requires several upgrades, or with --via, this shows the upgrade path and prompts before it starts.

    In a terminal, this waits 60 seconds if a warning needs your action first. Enter continues, and q cancels.

    With --downtime, this does a full-cluster restart, which `task rollback` can undo until you run `task finalize`.
    """
    session = get_cli_session(context)
    client = get_api_client(context)
    if ":" in cluster:  # names never contain a colon. Do not echo the URL, which may contain a password
        raise NotFoundError(
            "`upgrade` takes the name of an adopted cluster, not a URL",
            remedy=advise(
                "run `shardlift cluster adopt NAME URL --ssh USER@`, which does not change the cluster, and then `{}`",
                command("shardlift upgrade NAME --to {}", to or "VERSION"),
            ),
        )
    if to is None:
        raise _make_missing_target_error(client, cluster)
    policy = build_policy_body(context)
    body = _build_body(context, strategy, batch_size, via, ignore_rule)
    body |= {"image": to, "rehearse": rehearse, "policy": policy, "reindex": reindex}
    body["system_indices"] = system_indices
    if system_indices and not reindex:
        raise UsageError("--system-indices requires --reindex", remedy="add --reindex")
    refs = [cluster, *(others or ())]
    if commands:
        if others or via or if_needed:
            raise UsageError(
                "--commands prints one hop of one cluster", remedy="specify one cluster, and omit --via and --if-needed"
            )
        _print_commands(client, cluster, body, as_json=as_json)
        return
    watch = session.must_follow(watch=watch)
    start = partial(_start_upgrade, session, body, yes=yes, watch=watch, as_json=as_json)
    try:
        outcome = (
            upgrade_if_needed(session, refs, to, start, watch=watch, as_json=as_json) if if_needed else start(refs)
        )
    except KeyboardInterrupt:
        if not session.deadline.has_expired:
            raise
        error = make_preparation_timeout_error(session)
        print_notice(error.explanation)
        outcome = CommandResult(error.exit_code, {}, left_early=True, error=error.as_dict())
    if as_json and outcome.document is not None:
        document = add_task_fields(outcome.document, _find_current_task(client, outcome.document))
        outcome = replace(outcome, document={"changed": True} | document)
    raise typer.Exit(outcome.report(as_json=as_json))


def _print_commands(client: NativeApiClient, ref: str, body: Document, *, as_json: bool) -> None:
    warn_about_unused_rebuild(body, "the printed commands do not include a rebuild")
    print_runbook(client.post("clusters", ref, "runbook", body=strip_upgrade_path_fields(body)), as_json=as_json)


def _start_upgrade(
    session: Session, body: Document, refs: Sequence[str], *, yes: bool, watch: bool, as_json: bool
) -> CommandResult:
    if refs[1:]:
        return upgrade_group(session, refs, body, yes=yes, watch=watch, as_json=as_json)
    return upgrade_cluster(session, refs[0], body, yes=yes, watch=watch, as_json=as_json)


def _find_current_task(client: NativeApiClient, document: Mapping[str, Any]) -> api.TaskDocument | None:
    """Return the newest task of an upgrade path or an upgrade group.

    Return None if no task has started yet, or if `document` describes something else.
    """
    paths = [member["route"] for member in document.get("clusters", ())] or [document]
    task_ids = [hop["task_id"] for path in paths for hop in path.get("hops", ()) if hop["task_id"]]
    return client.get("tasks", task_ids[-1]) if task_ids else None
