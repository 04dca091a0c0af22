"""The `shardlift emulate` command, which serves a simulated cluster for testing automation."""

import signal
import sys
from contextlib import nullcontext
from dataclasses import asdict
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, NoReturn

import typer

from shardlift.cli.commands.clusters import parse_role_counts
from shardlift.cli.connection.session import reject_url_option
from shardlift.cli.display.output import AsJson, print_json, print_notice
from shardlift.cli.options.simulation import Data, Indices, Replicas, Speed, parse_simulation_options
from shardlift.model import InstanceType, Simulation, Strategy
from shardlift.model.values import parse_comma_list
from shardlift.model.values.releases import normalize_release
lazy from shardlift.background.loops import run_all_loops
lazy from shardlift.cli.logging_setup import configure_logs
lazy from shardlift.config.settings import load_settings
lazy from shardlift.emulator import server
lazy from shardlift.emulator.state_dirs import create_temp_state_dir
lazy from shardlift.model.requests import NodeGroup
lazy from shardlift.server.serve import run

if TYPE_CHECKING:  # imported lazily at run time
    from shardlift.service.service import Service

_SIGTERM_EXIT_CODE = 143  # the exit code that shells report after SIGTERM


def emulate(
    context: typer.Context,
    *,
    image: Annotated[str, typer.Option(help="Image for the nodes.")] = "opensearch:2.19.4",
    nodes: Annotated[int, typer.Option(help="Number of master-eligible data nodes. With --strict, two per zone.")] = 3,
    roles: Annotated[str | None, typer.Option(help="Instead of --nodes: `data=3,master=3,cold=2,client=1`.")] = None,
    zones: Annotated[str, typer.Option(help="Zones, assigned to the nodes in turn.")] = "zone-a,zone-b,zone-c",
    strategy: Annotated[Strategy, typer.Option(help="Default upgrade strategy.")] = (Strategy.DRAIN),
    data: Data = None,
    indices: Indices = None,
    replicas: Replicas = None,
    speed: Speed = None,
    strict: Annotated[bool, typer.Option("--strict", help="Reject every request that CSS rejects.")] = False,
    snapshot: Annotated[bool, typer.Option("--snapshot", help="Start with a snapshot of all indices.")] = False,
    offer: Annotated[
        list[str] | None,
        typer.Option(help="An additional image, such as `7.10.2_24.3.0_0910` or `NAME=ID`. Repeatable."),
    ] = None,
    user: Annotated[str, typer.Option(help="User who can get a token from /v3/auth/tokens.")] = "emulated",
    password: Annotated[str, typer.Option(help="Password for this user. Defaults to the secret key.")] = "",
    host: Annotated[str, typer.Option(help="Address to listen on.")] = "127.0.0.1",
    port: Annotated[int, typer.Option(min=0, max=65535, help="Port, or 0 for any free port.")] = 0,
    home: Annotated[Path | None, typer.Option(help="State directory to keep between runs.")] = None,
    as_json: AsJson = False,
) -> None:
    """Serve the CSS API with a simulated cluster until Ctrl-C, and print the client settings."""
    reject_url_option(context)
    configure_logs()
    source = context.get_parameter_source("nodes")
    if strict and source is not None and source.name == "DEFAULT":
        nodes = server.get_min_data_nodes(parse_comma_list(zones))
    counts = {InstanceType.ESS: nodes} if roles is None else parse_role_counts(roles)
    options = parse_simulation_options(data, indices, replicas, speed) or {}
    emulator_options = server.EmulatorOptions(
        image=normalize_release(image),
        groups=tuple(NodeGroup(kind, count) for kind, count in counts.items()),
        zones=parse_comma_list(zones),
        strategy=strategy,
        simulation=Simulation(**options),  # type: ignore[arg-type]  # the options match the fields
        strict=strict,
        snapshot=snapshot,
        images=tuple(offer or ()),
        user=user,
        password=password,
    )
    emulation = server.Emulation(emulator_options, run_all_loops)

    async def announce_ready(service: Service, url: str) -> None:
        del url  # already in the profile
        ready = await emulation.prepare_cluster(await server.load_service_credentials(service), service.settings.home)
        if as_json:
            print_json({**asdict(ready), "environment": dict(ready.to_environment())})
        else:
            sys.stdout.write(ready.format_exports())
        sys.stdout.flush()
        end = f"the state is kept in {home}" if home else "all state is deleted"
        print_notice(f"cluster {ready.cluster_name} is ready at {ready.url}; Ctrl-C stops the server, and {end}")

    signal.signal(signal.SIGTERM, _handle_sigterm)  # until the server installs its own handler
    with nullcontext(home.absolute()) if home else create_temp_state_dir() as state_dir:
        settings = server.add_cluster_zones(load_settings(home=state_dir, host=host, port=port), emulator_options)
        raise typer.Exit(
            run(settings, on_ready=announce_ready, make_app=emulation.create_app, work=emulation.run_worker)
        )


def _handle_sigterm(_number: int, _frame: object) -> NoReturn:
    """Exit cleanly so that the temporary state directory is removed."""
    raise SystemExit(_SIGTERM_EXIT_CODE)
