"""Credential options for existing clusters.

Secrets are never passed as command-line arguments, because all users can see those in the process list.
"""

import base64
import os
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Annotated

import typer

from shardlift.cli.connection.client import Document
from shardlift.cli.display.output import print_notice
from shardlift.cli.display.prompts import is_interactive
from shardlift.cli.options.tokens import parse_api_key, parse_bearer_token
from shardlift.config.text_files import parse_secret, read_file_or_stdin
from shardlift.errors import UsageError
lazy from shardlift.tls.pem import convert_to_pem

User = Annotated[str | None, typer.Option(help="Username for the cluster. Shardlift prompts for the password.")]
PasswordFile = Annotated[str | None, typer.Option(help="File with the password for --user, or - for standard input.")]
ApiKeyFile = Annotated[str | None, typer.Option(help="File with an encoded API key, or - for standard input.")]
TokenFile = Annotated[str | None, typer.Option(help="File with a bearer token, or - for standard input.")]
ClientCert = Annotated[Path | None, typer.Option(help="PEM file with a client certificate and its private key.")]
Ca = Annotated[Path | None, typer.Option(help="PEM file with the CA that signed the cluster's certificates.")]
Fingerprint = Annotated[
    str | None, typer.Option(help="SHA-256 fingerprint of the certificate to trust, instead of --ca.")
]
Ssh = Annotated[
    str | None,
    typer.Option(metavar="USER@", help="Manage the hosts over SSH, as this user. With --compose: USER@HOST."),
]
SudoPasswordFile = Annotated[
    str | None, typer.Option(help="File with the sudo password for the hosts, or - for standard input.")
]
Insecure = Annotated[
    bool, typer.Option("--insecure", help="Accept any certificate. The credentials could be intercepted.")
]


def build_cluster_access(
    urls: str,
    *,
    user: str | None,
    password_file: str | None,
    api_key_file: str | None,
    token_file: str | None,
    client_cert: Path | None,
    ca: Path | None,
    fingerprint: str | None,
    insecure: bool,
) -> Document:
    """Build the URL, credential and TLS fields of an API request. Raises UsageError if a secret is missing."""
    for url in urls.split(","):
        if "@" in url:
            raise UsageError(
                "the URL contains credentials, and every user on this machine can see command-line arguments",
                field="URL",
                remedy="specify the username with --user; Shardlift prompts for the password",
            )
    _reject_inline_password(user, "--user", "Shardlift prompts for the password, or reads it from --password-file")
    methods = {"--user": user, "--api-key-file": api_key_file, "--token-file": token_file}
    given = [name for name, value in methods.items() if value is not None]
    if len(given) > 1:
        raise UsageError(
            f"{given[0]} and {given[1]} are different authentication methods",
            field=given[1],
            remedy="specify only one of them",
        )
    if ca is not None and urls and all(url.startswith("http://") for url in urls.split(",")):
        print_notice("--ca has no effect, because an http:// URL uses no TLS", lead="warning: ")
    return {
        "urls": urls.split(",") if urls else [],
        "authorization": _build_authorization_header(user, password_file, api_key_file, token_file),
        "client_pem": None if client_cert is None else _read_pem_file(client_cert, "--client-cert"),
        "ca_pem": None if ca is None else _read_pem_file(ca, "--ca"),
        "fingerprint": fingerprint,
        "unverified": insecure,
    }


def build_ssh_credentials(ssh: str | None, sudo_password_file: str | None) -> Document | None:
    """Build the SSH credentials of an API request. `ssh` is `USER@`, or `@` for the user in ~/.ssh/config."""
    if ssh is None:
        if sudo_password_file is not None:
            raise UsageError(
                "a sudo password requires host access",
                field="--sudo-password-file",
                value=sudo_password_file,
                remedy="add --ssh USER@ or --here",
            )
        return None
    _reject_inline_password(ssh.partition("@")[0], "--ssh", "Shardlift logs in with your SSH keys")
    if not ssh.endswith("@"):
        raise UsageError(
            f"--ssh {ssh} is not in the form USER@",
            field="--ssh",
            value=ssh,
            remedy="specify `--ssh ops@`; Shardlift gets the hosts from the cluster",
        )
    password = _read_secret(sudo_password_file, "--sudo-password-file", "SHARDLIFT_SUDO_PASSWORD")
    return {"user": ssh[:-1] or None, "sudo_password": password}


def read_compose_variables(names: Sequence[str], compose: str | None) -> dict[str, str]:
    """Return the values of `--compose-env`, from this process's environment."""
    for argument in names:
        name, has_value, _ = argument.partition("=")
        if compose is None:
            problem = "--compose-env requires --compose"
            remedy = "add --compose DIRECTORY, or omit --compose-env"
        elif has_value:
            problem, remedy = "--compose-env takes no value", "export the variable, and specify only its name"
        elif name not in os.environ:
            problem, remedy = (
                "this variable is not set",
                "export it with the value that the containers were created with",
            )
        else:
            continue
        raise UsageError(problem, field="--compose-env", value=name, remedy=remedy)
    return {name: os.environ[name] for name in names}


def build_host_access(ssh: str | None, sudo_password_file: str | None, *, here: bool, compose: str | None) -> Document:
    """Build the host access fields of an adoption request."""
    if here and ssh is not None:
        raise UsageError("--here and --ssh cannot be combined", field="--here", remedy="specify only one of them")
    if compose is None:
        return {"ssh": build_ssh_credentials("@" if here else ssh, sudo_password_file), "here": here}
    if ssh is None:
        directory = os.path.abspath(os.path.expanduser(compose))  # noqa: PTH100, PTH111 - keeps links, and never raises
        return {"ssh": build_ssh_credentials("@", sudo_password_file), "compose": {"directory": directory}}
    user, _, host = ssh.rpartition("@")
    credentials = build_ssh_credentials(f"{user}@", sudo_password_file)
    if not host:
        raise UsageError(
            "with --compose, --ssh must include the Docker host",
            field="--ssh",
            value=ssh,
            remedy="specify `--ssh USER@HOST`",
        )
    return {"ssh": credentials, "compose": {"directory": compose, "host": host.strip("[]")}}


def _reject_inline_password(user: str | None, option: str, alternative: str) -> None:
    """Raise UsageError for a curl-style `USER:PASSWORD` value. Usernames never contain a colon."""
    if user is not None and ":" in user:
        raise UsageError(
            f"{option} contains a password, and every user on this machine can see command-line arguments",
            field=option,
            remedy=f"specify only the username; {alternative}",
        )


def _build_authorization_header(
    user: str | None, password_file: str | None, api_key_file: str | None, token_file: str | None
) -> str | None:
    """Return the Authorization header. Each kind of secret can also come from an environment variable."""
    if user is not None:
        password = _read_secret(password_file, "--password-file", "SHARDLIFT_CLUSTER_PASSWORD")
        if password is None:
            password = _prompt_for_password(user)
        return f"Basic {base64.b64encode(f'{user}:{password}'.encode()).decode()}"
    if key := _read_secret(api_key_file, "--api-key-file", "SHARDLIFT_CLUSTER_API_KEY", parse_api_key):
        return f"ApiKey {key}"
    token = _read_secret(token_file, "--token-file", "SHARDLIFT_CLUSTER_TOKEN", parse_bearer_token)
    return f"Bearer {token}" if token else None


def _prompt_for_password(user: str) -> str:
    if not is_interactive():
        raise UsageError(
            f"cannot prompt for the password of {user} without a terminal",
            field="--user",
            value=user,
            remedy="specify --password-file FILE, or set SHARDLIFT_CLUSTER_PASSWORD",
        )
    return str(typer.prompt(f"Password for {user}", hide_input=True, err=True))


def _read_secret(
    file: str | None, option: str, variable: str, read: Callable[[bytes, str, str], str] = parse_secret
) -> str | None:
    if file is None:
        value = os.environ.get(variable) or None
        if value is None or read is parse_secret:  # a password in a variable is used verbatim
            return value
        return read(value.encode(errors="surrogateescape"), variable, variable)
    name = "standard input" if file == "-" else file
    secret = read(read_file_or_stdin(file, option), name, option)
    if secret[0] == secret[-1] and secret[0] in "\"'" and len(secret) > 1:
        print_notice(f"warning: the secret in {name} starts and ends with {secret[0]}. The quotes are part of it")
    return secret


def _read_pem_file(file: Path, option: str) -> str:
    try:
        return convert_to_pem(read_file_or_stdin(file, option), str(file))
    except ValueError as error:
        raise UsageError(
            f"{file} has no usable certificate: {error}",
            field=option,
            value=str(file),
            remedy="specify a PEM file; Elasticsearch creates config/certs/http_ca.crt",
        ) from None
