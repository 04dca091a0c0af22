"""The `shardlift cluster` commands, including the creation of local and simulated clusters."""

import json
import sys
from contextlib import suppress
from typing import TYPE_CHECKING, Annotated

import typer

from shardlift.cli.commands.adoption import adopt, forget, inspect
from shardlift.cli.commands.hooks import format_hook_fields, hook
from shardlift.cli.commands.upgrade_paths import describe_upgrade_path
from shardlift.cli.connection.client import NativeApiClient, RetryableRequestError
from shardlift.cli.connection.session import get_api_client
from shardlift.cli.display.layout import OutputBuffer
from shardlift.cli.display.operations import wait_for_operation
from shardlift.cli.display.output import AsJson, make_stdout_console, print_json, print_notice, print_table
from shardlift.cli.display.prompts import confirm_by_typing_name, is_interactive, require_terminal
from shardlift.cli.display.summary import add_next_steps, add_summary, format_cluster_release
from shardlift.cli.options.common import ROLES, ClusterRef, normalize_node_types
from shardlift.cli.options.simulation import Data, Indices, Replicas, Speed, parse_simulation_options
from shardlift.errors import BusyError, NotFoundError, ShardliftError, UsageError
from shardlift.hosts.kinds import get_cluster_type
from shardlift.messages.formatting import format_main_roles, format_timestamp, pluralize
from shardlift.messages.quoting import command, request
from shardlift.messages.remedy import advise
from shardlift.model import EngineKind, InstanceType, Strategy
from shardlift.model.values import parse_comma_list
lazy from shardlift.engine.roles import build_role, get_comparison_role, get_recovery_role, get_restore_role

if TYPE_CHECKING:
    from shardlift.cli.connection import responses as api

app = typer.Typer(no_args_is_help=True)

_PAGE_SIZE = 1000
_DRIVER_LABELS = {
    "local": "this machine",
    "sim": "simulated",
    "ssh": "managed over SSH",
    "here": "this machine, using sudo",
    "compose": "Docker Compose on this machine",
    "compose-ssh": "Docker Compose over SSH",
    "adopted": "managed by you or your script",
}

Project = Annotated[str | None, typer.Option(help="Project name or ID. Defaults to the profile's project.")]

app.command("hook")(hook)
app.command("adopt")(adopt)
app.command("forget")(forget)
app.command("inspect")(inspect)


@app.command("create")
def create(
    context: typer.Context,
    name: Annotated[str, typer.Argument(help="Name of the new cluster.")],
    *,
    image: Annotated[str, typer.Option(help="Image, such as `opensearch:2.19.4`, or its name or ID.")],
    nodes: Annotated[int, typer.Option(help="Number of data nodes. They are also master-eligible.")] = 3,
    roles: Annotated[
        str | None, typer.Option(help="Nodes by role, instead of --nodes: `data=3,master=3,cold=2,client=1`.")
    ] = None,
    zones: Annotated[str, typer.Option(help="Zones, such as `a,b,c`. Nodes are spread evenly across them.")] = "zone-a",
    strategy: Annotated[Strategy, typer.Option(help="Default upgrade strategy for the cluster.")] = (Strategy.AUTO),
    driver: Annotated[
        str, typer.Option(help="`local` for real nodes on this machine, `sim` for simulated ones.")
    ] = "local",
    heap_mib: Annotated[
        str | None, typer.Option(help="Heap size of each node, in MiB or with a unit, such as 2g.")
    ] = None,
    data: Data = None,
    indices: Indices = None,
    replicas: Replicas = None,
    speed: Speed = None,
    project: Project = None,
    as_json: AsJson = False,
) -> None:
    """Create a cluster, and wait until all nodes have joined and it is green."""
    counts = {InstanceType.ESS: nodes} if roles is None else parse_role_counts(roles)
    body = {
        "name": name,
        "image": image,
        "nodes": counts,
        "zones": parse_comma_list(zones),
        "driver": driver,
        "strategy": strategy,
        "heap_mib": heap_mib,
        "simulation": parse_simulation_options(data, indices, replicas, speed),
    }
    client = get_api_client(context)
    operation = wait_for_operation(client, client.post("clusters", body=body, project=project))
    cluster = client.get("clusters", operation["cluster_id"] or name, states=as_json)
    if as_json:
        _print_cluster(client, cluster, as_json=True)
        return
    kind = "node" if get_cluster_type(cluster["driver"]).real else "simulated node"
    output = OutputBuffer(make_stdout_console())
    output.add_headline(
        "ok",
        f"{cluster['name']} is running {format_cluster_release(cluster)} on {pluralize(len(cluster['nodes']), kind)}.",
    )
    show_it = command("shardlift cluster show {}", name if project is None else operation["cluster_id"])
    output.text("Show its nodes and their addresses:").command(show_it).print()


@app.command("role")
def role(
    engine: Annotated[EngineKind, typer.Argument(help="Engine of the existing cluster.")],
    *,
    upgrade: Annotated[
        bool, typer.Option("--upgrade", help="Include the permissions for upgrades, rollbacks and restores.")
    ] = False,
    compare: Annotated[
        bool,
        typer.Option("--compare", help="Include the permission to read documents, which `compare` needs for samples."),
    ] = False,
    as_json: AsJson = False,
) -> None:
    """Print the minimal role that `shardlift check URL` needs on a secured cluster, ready to paste."""
    definition = build_role(engine, upgrades=upgrade)
    if as_json:
        print_json(build_role(engine, upgrades=upgrade, samples=compare))
        return
    further = get_recovery_role(engine) if upgrade else None
    roles = {"shardlift": definition} | ({} if further is None else {"shardlift_way_back": further})
    roles |= {"shardlift_restore": get_restore_role(engine)} if upgrade else {}
    roles |= {"shardlift_compare": get_comparison_role(engine)} if compare else {}
    if engine is EngineKind.OPENSEARCH:
        put_role = "PUT _plugins/_security/api/roles/{}"
        put_user = "PUT _plugins/_security/api/internalusers/shardlift"
        key = "opendistro_security_roles"
    else:
        put_role, put_user, key = "PUT _security/role/{}", "PUT _security/user/shardlift", "roles"
    for name, body in roles.items():
        sys.stdout.write(f"{request(put_role, name)}\n{json.dumps(body, indent=2)}\n\n")
    sys.stdout.write(f"{put_user}\n{json.dumps({'password': 'CHOOSE-ONE', key: [*roles]})}\n")
    if further is not None:
        print_notice(
            "the role shardlift_way_back is only needed for restores and rollbacks, and can also write documents"
        )
    if upgrade:
        print_notice("the role shardlift_restore is only for snapshots and restores, and can modify and delete indices")
    if upgrade and not compare:
        print_notice("without a snapshot, `shardlift compare` also needs to read documents: --compare adds that role")


@app.command("list")
def list_(context: typer.Context, project: Project = None, as_json: AsJson = False) -> None:
    """List all clusters, most urgent first. Use --project to list only one project's clusters."""
    # For each page, the server waits briefly for unreachable clusters.
    clusters: list[api.ClusterDocument] = get_api_client(context).fetch_all(
        "clusters", page_size=_PAGE_SIZE, project=project, states=True
    )
    if as_json:
        print_json({"total": len(clusters), "clusters": clusters})
        return
    clusters.sort(key=lambda cluster: (cluster["now"]["urgency"] if cluster["now"] else 0, cluster["name"]))
    twins = len({cluster["name"] for cluster in clusters}) < len(clusters)  # names can repeat across projects
    rows = [
        (
            cluster["name"],
            cluster["cluster_id"] if twins else "",
            format_cluster_release(cluster),
            len(cluster["nodes"]),
            cluster["now"]["text"] if cluster["now"] else None,
        )
        for cluster in clusters
    ]
    empty = "no clusters yet; add one with `shardlift cluster adopt`"
    print_table(["NAME", "ID", "VERSION", "NODES", "NOW"], rows, empty=empty, drop=("NODES", "VERSION"))


@app.command("show")
def show(context: typer.Context, cluster: ClusterRef, project: Project = None, as_json: AsJson = False) -> None:
    """Show a cluster, with each node's process and reported version."""
    client = get_api_client(context)
    _print_cluster(client, client.get("clusters", cluster, project=project), as_json=as_json)


@app.command("delete")
def delete(
    context: typer.Context,
    cluster: ClusterRef,
    yes: Annotated[bool, typer.Option("--yes", help="Delete the cluster without prompting for confirmation.")] = False,
    project: Project = None,
    as_json: AsJson = False,
) -> None:
    """Stop a cluster's nodes and delete all their data. Not allowed while a task is running."""
    client = get_api_client(context)
    cluster_info = client.get("clusters", cluster, project=project, states=False)
    if not yes and (
        is_interactive() or get_cluster_type(cluster_info["driver"]).real
    ):  # a simulated cluster has no data to lose
        _confirm_deletion(cluster_info)
    wait_for_operation(client, client.delete("clusters", cluster_info["cluster_id"]))
    if as_json:
        print_json({"cluster_id": cluster_info["cluster_id"], "name": cluster_info["name"], "deleted": True})
    else:
        print_notice(f"deleted cluster {cluster_info['name']} and its data")


def _confirm_deletion(cluster: api.ClusterDocument) -> None:
    """Prompt the user to confirm the deletion. Raises BusyError instead if a task is running."""
    name = cluster["name"]
    if cluster["busy_with"] is not None:
        raise BusyError(
            f"cluster {name} cannot be deleted: a task is running",
            field="cluster",
            value=name,
            remedy=advise("`shardlift status {}` shows its progress, and whether it is waiting for approval", name),
        )
    consequence = (
        f"this deletes cluster {name}, its {pluralize(len(cluster['nodes']), 'node')}, and all its data and snapshots"
    )
    require_terminal(consequence, f"run `{command('shardlift cluster delete {} --yes', name)}`")
    confirm_by_typing_name(name, f"{consequence}. Type {name} to delete it", "nothing was deleted")


def parse_role_counts(text: str) -> dict[InstanceType, int]:
    """Parse a string such as `data=3,master=3` into node counts by role. Raises UsageError if it is invalid."""
    counts: dict[InstanceType, int] = {}
    for part in parse_comma_list(text) or ("",):
        role, _, number = (word.strip().lower() for word in part.partition("="))
        kind = normalize_node_types(role)
        if kind not in ROLES.values() or not number.isdecimal() or kind in counts:
            raise UsageError(
                f"{part!r} is not in the form ROLE=NUMBER, or repeats a role",
                field="--roles",
                value=text,
                remedy=f"specify each role once, such as data=3,master=3; the roles are {', '.join(ROLES)}",
            )
        counts[InstanceType(kind)] = int(number)
    return counts


def _print_cluster(client: NativeApiClient, cluster: api.ClusterDocument, *, as_json: bool) -> None:
    """Print a cluster and its latest upgrade path."""
    route = None
    with suppress(NotFoundError):
        route = client.get("clusters", cluster["cluster_id"], "route")
    if as_json:
        print_json(cluster | {"route": route})
        return
    projects: dict[str, str] = {}
    with suppress(ShardliftError):  # only administrators can list projects
        projects = {project["project_id"]: project["name"] for project in client.get("projects")["projects"]}
    hook = "; ".join(f"{key} {value}" for key, value in format_hook_fields(cluster["traffic_hook"]).items() if value)
    summary = cluster["summary"]
    spares = cluster["spares"] or []
    output = OutputBuffer(make_stdout_console())
    fields = {
        "name": None if summary else cluster["name"],
        "version": format_cluster_release(cluster),
        "hosts": _DRIVER_LABELS.get(cluster["driver"], cluster["driver"]),
        "strategy": cluster["strategy"],
        "upgrade path": describe_upgrade_path(route) if route else None,
        "spares": [node["name"] for node in spares],
        "traffic hook": hook,
        "project": projects.get(cluster["project_id"]) if len(projects) > 1 else None,
        "known since": format_timestamp(cluster["created_at"]),
        "id": cluster["cluster_id"],
    }
    here = cluster["driver"] == "local"  # PIDs are only useful for local nodes
    rows = [
        (node["name"], node["url"], node["zone"], format_main_roles(node["roles"]) if node["roles"] else "",
         node["pid"] if here and node["pid"] else None, node["version"] or "no response")
        for node in (*cluster["nodes"], *spares)
    ]  # fmt: skip
    if summary:
        add_summary(output, summary).add_blank_line()
    output.add_fields(fields, indent=2).add_blank_line()
    output.add_table(["NODE", "URL", "ZONE", "ROLES", "PID", "VERSION"], rows, drop=("ROLES", "ZONE", "PID"), indent=2)
    this = command("shardlift cluster show {}", cluster["name"])
    add_next_steps(output.add_blank_line(), summary, _fetch_task_reference(client, cluster), excluded=this).print()


def _fetch_task_reference(client: NativeApiClient, cluster: api.ClusterDocument) -> api.Status | None:
    """Fetch the cluster status, which is used to shorten the task ID in suggested commands.

    Return None if there is no task to refer to.
    """
    if (cluster["now"] and cluster["now"]["phase"] not in {"none", "done"}) or cluster["kept"]:
        with suppress(RetryableRequestError):  # the commands also work with the full ID
            return client.get("clusters", cluster["cluster_id"], "status")
    return None
