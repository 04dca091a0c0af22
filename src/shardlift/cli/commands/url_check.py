"""`shardlift check URL`, for a cluster that has not been adopted."""

from __future__ import annotations

import re
import shlex
from collections.abc import Mapping
from pathlib import Path
from urllib.parse import urlsplit

from shardlift.cli.commands.existing import with_path, write_report
from shardlift.cli.connection.client import Client, Document
from shardlift.cli.display.check import check_sheet
from shardlift.cli.display.layout import Sheet
from shardlift.cli.display.output import print_json
from shardlift.errors import RefusedError
from shardlift.text.printed import command

Options = Mapping[str, object]


def check_url(
    client: Client, body: Document, file: Path | None, options: tuple[Options, Options], *, as_json: bool
) -> int:
    """Check a cluster by URL, print the result and return the exit code.

    `options` holds the command's credential options and TLS trust options.
    """
    found = client.post("checks", body=body)
    path = found.get("route")
    found["ok"] = found["ok"] and (path is None or path["ok"])
    if as_json:
        print_json(found)
    else:
        sheet = check_sheet(path or found, found["cluster"])
        if path is not None and path["ok"] and not found["ok"]:
            sheet.text("The exit code is 3, because the target requires more than one upgrade.")
        if found.get("adopt_with"):
            _suggest_adoption(sheet, found, body["urls"][0], *options)
        sheet.print()
    if file is not None:
        write_report(with_path(found, path), file)
    return 0 if found["ok"] else RefusedError.exit_code


def _suggest_adoption(sheet: Sheet, found: Document, url: str, login: Options, trust: Options) -> None:
    """Suggest the command that adopts the containers or local nodes with the same credentials."""
    name = re.sub(r"^[^A-Za-z]+|[^A-Za-z0-9._-]", "", found["cluster"])[:32] or "cluster"
    words: list[object] = [url, "--here"]
    lead, options = "The nodes run on this machine.", {**login, **trust}
    if found["adopt_with"] == "compose":
        lead, options = "The nodes run in containers.", {**login}
        words = ["--compose", "DIRECTORY", *([] if found["is_local"] else ["--ssh", f"USER@{urlsplit(url).hostname}"])]
    words += [word for option, value in options.items() if value is not None for word in (option, value) if word]
    sheet.blank().text(f"{lead} To get a rehearsal and a rollback, adopt the cluster:")
    sheet.command(command("shardlift cluster adopt {}", name) + "".join(f" {shlex.quote(str(word))}" for word in words))
