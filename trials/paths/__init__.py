"""Trials of upgrade paths, with index rebuilds, an initial snapshot and slow host preparation."""
