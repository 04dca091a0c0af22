"""Helpers that find the snapshots that a comparison used, and any files into which it leaked data."""

from pathlib import Path
from typing import Any

from tests.support.real_hosts.shop import SECRET


def get_source_snapshots(report: dict[str, Any]) -> dict[str, str]:
    return {entry["index"]: entry["snapshot"] for entry in report["copied"]}


def find_files_with_secret(*directories: Path) -> list[str]:
    files = [file for directory in directories for file in directory.rglob("*") if file.is_file()]
    return sorted(file.name for file in files if SECRET.encode() in file.read_bytes())
