"""`shardlift check URL`, for a cluster that has not been adopted."""

import re
import shlex
from collections.abc import Mapping
from pathlib import Path
from typing import TYPE_CHECKING
from urllib.parse import urlsplit

from shardlift.cli.commands.check_report import merge_upgrade_path, write_report
from shardlift.cli.connection.client import Document, NativeApiClient
from shardlift.cli.display.check import render_check_report
from shardlift.cli.display.layout import OutputBuffer
from shardlift.cli.display.output import print_json
from shardlift.errors import RefusedError
from shardlift.messages.quoting import command

if TYPE_CHECKING:
    from shardlift.cli.connection import responses as api

Options = Mapping[str, object]


def check_url(
    client: NativeApiClient, body: Document, file: Path | None, options: tuple[Options, Options], *, as_json: bool
) -> int:
    """Check a cluster by URL, print the result and return the exit code.

    `options` holds the command's credential options and TLS trust options.
    """
    result = client.post("checks", body=body)
    path = result["route"]
    result["ok"] = result["ok"] and (path is None or path["ok"])
    if as_json:
        print_json(result)
    else:
        output = render_check_report(path or result, result["cluster"])
        if path is not None and path["ok"] and not result["ok"]:
            output.text("The exit code is 3, because the target requires more than one upgrade.")
        if result["adopt_with"]:
            _suggest_adoption(output, result, body["urls"][0], *options)
        output.print()
    if file is not None:
        write_report(merge_upgrade_path(result, path), file)
    return 0 if result["ok"] else RefusedError.exit_code


def _suggest_adoption(
    output: OutputBuffer, result: api.ExistingAnswer, url: str, credentials: Options, trust: Options
) -> None:
    """Suggest a `cluster adopt` command for a cluster that runs in containers or on this machine.

    The command reuses the credential options of the check.
    """
    name = re.sub(r"^[^A-Za-z]+|[^A-Za-z0-9._-]", "", result["cluster"])[:32] or "cluster"
    args: list[object] = [url, "--here"]
    lead = "The nodes run on this machine."
    options = {**credentials, **trust}
    if result["adopt_with"] == "compose":
        lead, options = "The nodes run in containers.", {**credentials}
        args = ["--compose", "DIRECTORY", *([] if result["is_local"] else ["--ssh", f"USER@{urlsplit(url).hostname}"])]
    args += [arg for option, value in options.items() if value is not None for arg in (option, value) if arg]
    output.add_blank_line().text(f"{lead} To get a rehearsal and a rollback, adopt the cluster:")
    output.command(command("shardlift cluster adopt {}", name) + "".join(f" {shlex.quote(str(arg))}" for arg in args))
