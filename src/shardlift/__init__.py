"""Shardlift: rolling upgrades of self-hosted Elasticsearch and OpenSearch clusters."""

lazy from shardlift.version import detect_version

__version__: str


def __getattr__(name: str) -> str:
    """Compute `__version__` on first access.

    In a source checkout, detecting the version runs git, which would dominate the run time of quick commands.
    """
    if name != "__version__":
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    globals()[name] = version = detect_version()
    return version
