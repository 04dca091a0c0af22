"""The `shardlift serve` command, which runs the API and the task runner in one process, and `shardlift worker`."""

import sys
from typing import TYPE_CHECKING, Annotated

import typer

from shardlift.cli.connection.session import reject_url_option
from shardlift.cli.display.output import AsJson, print_json, print_notice
lazy from shardlift.cli.logging_setup import configure_logs
lazy from shardlift.config.settings import load_settings
lazy from shardlift.emulator.faults import create_app_with_faults
lazy from shardlift.server.serve import run
lazy from shardlift.server.worker import run_worker

if TYPE_CHECKING:  # imported lazily at run time
    from shardlift.service.service import Service


def serve(
    context: typer.Context,
    host: Annotated[str | None, typer.Option(help="Address to listen on. Defaults to SHARDLIFT_HOST.")] = None,
    port: Annotated[int | None, typer.Option(min=0, max=65535, help="Port, or 0 for any free port.")] = None,
    *,
    tls_cert: Annotated[
        str | None,
        typer.Option(help="PEM file with the certificate and its chain. Defaults to SHARDLIFT_TLS_CERT_FILE."),
    ] = None,
    tls_key: Annotated[
        str | None, typer.Option(help="PEM file with the private key. Defaults to SHARDLIFT_TLS_KEY_FILE.")
    ] = None,
    as_json: AsJson = False,
) -> None:
    """Serve the API and the web UI, and run tasks until Ctrl-C. The first start creates a project with a key."""
    reject_url_option(context)
    configure_logs(as_json=not sys.stderr.isatty())
    options = {"host": host, "port": port, "tls_cert_file": tls_cert, "tls_key_file": tls_key}
    overrides = {name: value for name, value in options.items() if value is not None}
    settings = load_settings(**overrides)

    async def announce_ready(service: Service, url: str) -> None:
        _print_if_interactive(
            f"Shardlift is serving {service.settings.home} at {url}. Press Ctrl-C to stop; tasks resume on restart."
        )

    code = run(settings, on_ready=announce_ready, make_app=create_app_with_faults)
    if as_json:
        print_json({"home": str(settings.home), "status": "stopped"})
    raise typer.Exit(code)


def worker(context: typer.Context, *, as_json: AsJson = False) -> None:
    """Run tasks alongside the servers that share a database, until Ctrl-C. Others take over unfinished tasks."""
    reject_url_option(context)
    configure_logs(as_json=not sys.stderr.isatty())
    settings = load_settings()
    site_suffix = f" for the site {settings.site}" if settings.site else ""
    code = run_worker(
        settings,
        lambda: _print_if_interactive(
            f"The worker is running{site_suffix}. Press Ctrl-C to stop; other processes take over its tasks."
        ),
    )
    if as_json:
        print_json({"home": str(settings.home), "status": "stopped"})
    raise typer.Exit(code)


def _print_if_interactive(text: str) -> None:
    """Print a message only if stderr is a terminal.

    When stderr is redirected, it must contain only JSON log lines. The log includes the same information as the
    message.
    """
    if sys.stderr.isatty():
        print_notice(text)
