"""Edits to the simulated cluster of a state directory."""

from pathlib import Path


def backdate_indices_on_disk(state_dir: Path) -> None:
    """Edit the simulated cluster's state file so that its indices are too old for OpenSearch 3."""
    (file,) = (file for file in state_dir.rglob("*.json") if '"created_on"' in file.read_text())
    file.write_text(file.read_text().replace('"created_on":"2.19.4"', '"created_on":"1.3.20"'))
