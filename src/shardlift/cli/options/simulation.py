"""Command options for simulated clusters."""

from typing import Annotated

import typer

from shardlift.errors import parse_value
from shardlift.model.values.numbers import parse_size

Data = Annotated[
    str | None, typer.Option(help="Simulated cluster: total size of all primaries, such as 50GiB. Default 1GiB.")
]
Indices = Annotated[int | None, typer.Option(help="Simulated cluster: number of indices. Default 5.")]
Replicas = Annotated[int | None, typer.Option(help="Simulated cluster: number of replicas. Default 1.")]
Speed = Annotated[
    float | None, typer.Option(help="Simulated cluster: how many times faster than real time. Default 60.")
]


def parse_simulation_options(
    data: str | None, indices: int | None, replicas: int | None, speed: float | None
) -> dict[str, int | float] | None:
    """Return the simulation options that were set, or None if there are none. Raises UsageError for a bad size."""
    options = {"indices": indices, "replicas": replicas, "speed": speed}
    given = {name: value for name, value in options.items() if value is not None}
    if data is not None:
        given["data_bytes"] = parse_value(parse_size, data, "--data")
    return given or None
