"""Benchmarks. Run one with `make bench`; the results are in docs/benchmarks.md."""
