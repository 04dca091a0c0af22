"""Options of simulated clusters."""

from __future__ import annotations

from typing import Annotated

import typer

from shardlift.errors import wrong_value
from shardlift.model.values import WrongValueError
from shardlift.model.values.numbers import size

Data = Annotated[
    str | None, typer.Option(help="Simulated cluster: total size of all primaries, such as 50GiB. Default 1GiB.")
]
Indices = Annotated[int | None, typer.Option(help="Simulated cluster: number of indices. Default 5.")]
Replicas = Annotated[int | None, typer.Option(help="Simulated cluster: number of replicas. Default 1.")]
Speed = Annotated[
    float | None, typer.Option(help="Simulated cluster: how many times faster than real time. Default 60.")
]


def simulation_of(
    data: str | None, indices: int | None, replicas: int | None, speed: float | None
) -> dict[str, int | float] | None:
    """Return the given options by name, None if none was given. Raise UsageError."""
    given: dict[str, int | float] = {
        name: value
        for name, value in {"indices": indices, "replicas": replicas, "speed": speed}.items()
        if value is not None
    }
    if data is not None:
        try:
            given["data_bytes"] = size(data)
        except WrongValueError as error:
            raise wrong_value(error, "--data", data) from None
    return given or None
