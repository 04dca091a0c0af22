"""The benchmarks. `make bench` runs one, and docs/benchmarks.md has the results."""
