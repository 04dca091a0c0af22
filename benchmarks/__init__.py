"""Benchmarks. Run one with `make bench`; the results are in docs/dev/benchmarks.md."""
