"""Builders for suggested `shardlift diagnose` commands and their host selection options.

`cluster adopt` uses the same options.
"""

from collections.abc import Iterable, Sequence

from shardlift.messages.remedy import quote_shell_argument


def format_diagnose_command(arguments: Iterable[str]) -> str:
    return " ".join(map(quote_shell_argument, ("shardlift", "diagnose", *arguments)))


def build_host_diagnose_command(hosts: Sequence[str], user: str | None = None) -> str:
    """Return the `shardlift diagnose` command for the given hosts.

    If `user` is None, the user name comes from the SSH configuration.
    """
    is_local = user is None and all(host in {"localhost", "::1"} or host.startswith("127.") for host in hosts)
    return format_diagnose_command(["--here"] if is_local else list_ssh_options(hosts, user))


def list_compose_options(directory: str, host: str, user: str | None, variables: Iterable[str]) -> list[str]:
    options = ["--compose", directory]
    if host:
        options += list_ssh_options([host], user)
    for name in variables:
        options += ["--compose-env", name]
    return options


def list_ssh_options(hosts: Iterable[str], user: str | None) -> list[str]:
    return [arg for host in hosts for arg in ("--ssh", f"{user}@{host}" if user else host)]
