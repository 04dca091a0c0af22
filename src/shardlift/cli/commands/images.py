"""The `shardlift image` commands, which list, add and download engine releases."""

from collections import Counter
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from shardlift.cli.connection.session import get_api_client
from shardlift.cli.display.operations import wait_for_operation
from shardlift.cli.display.output import AsJson, print_fields, print_json, print_notice, print_table
from shardlift.messages.formatting import format_size

if TYPE_CHECKING:
    from shardlift.cli.connection import responses as api

app = typer.Typer(no_args_is_help=True)


@app.command("list")
def list_(context: typer.Context, as_json: AsJson = False) -> None:
    """List all images, most recommended first."""
    response = get_api_client(context).get("images")
    if as_json:
        print_json(response)
        return
    references = Counter(image["reference"] for image in response["images"])  # duplicates differ only by name
    rows = [
        (
            image["reference"],
            image["released"],
            image["name"] if references[image["reference"]] > 1 else "",
            image["java"],
            format_size(image["size_bytes"]),
            "yes" if image["pulled"] else "",
        )
        for image in response["images"]
    ]
    columns = ["IMAGE", "RELEASED", "NAME", "JAVA", "SIZE", "PULLED"]
    print_table(columns, rows, empty="the catalog is empty", drop=["JAVA", "SIZE"])


@app.command("pull")
def pull(
    context: typer.Context,
    image: Annotated[str, typer.Argument(help="Image, such as `opensearch:2.19.4`, or its name or ID.")],
    as_json: AsJson = False,
) -> None:
    """Download an image's archive if it is not cached, and verify its digest."""
    client = get_api_client(context)
    wait_for_operation(client, client.post("images", image, "pull"))
    _print_image(client.get("images", image), as_json=as_json)


@app.command("add")
def add(
    context: typer.Context,
    file: Annotated[
        Path,
        typer.Argument(
            help="Engine archive (.zip, .tar.gz), a .toml file that describes one, or a package or plugin for hosts."
        ),
    ],
    description: Annotated[str | None, typer.Option(help="One-line description.")] = None,
    as_json: AsJson = False,
) -> None:
    """Add your own image to the catalog, or add a package or plugin to its image."""
    added = get_api_client(context).post("images", body={"file": str(file.absolute()), "description": description})
    _print_image(added, as_json=as_json)


@app.command("refresh")
def refresh(context: typer.Context, as_json: AsJson = False) -> None:
    """Report releases that are newer than those in the catalog. Makes no changes."""
    response = get_api_client(context).post("images", "refresh")
    if as_json:
        print_json(response)
        return
    rows = [(release,) for release in response["releases"]]
    print_table(["NEW RELEASE"], rows, empty="the Maven repository lists no newer releases")
    if response["releases"]:
        print_notice("to add one, download its archive, then run `shardlift image add FILE`")


def _print_image(image: api.StoredImageDocument, *, as_json: bool) -> None:
    if as_json:
        print_json(image)
        return
    fields = {
        "image": image["reference"],
        "name": image["name"],
        "id": image["image_id"],
        "description": image["description"],
        "java": image["java"].replace("-", " to "),
        "released": image["released"],
        "size": format_size(image["size_bytes"]),
        "pulled": "yes" if image["pulled"] else "no",
        "for hosts": ", ".join(image["extras"]) or "the archive",
    }
    print_fields(fields)
