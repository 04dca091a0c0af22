"""Helpers that find the snapshots that a comparison used, and any files into which it leaked data."""

from __future__ import annotations

from pathlib import Path
from typing import Any

from tests.support.real_hosts.shop import SECRET


def sources(found: dict[str, Any]) -> dict[str, str]:
    return {one["index"]: one["snapshot"] for one in found["copied"]}


def with_secret(*folders: Path) -> list[str]:
    files = [file for folder in folders for file in folder.rglob("*") if file.is_file()]
    return sorted(file.name for file in files if SECRET.encode() in file.read_bytes())
