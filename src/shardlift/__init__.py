"""Shardlift: rolling upgrades of self-hosted Elasticsearch and OpenSearch clusters."""

__version__: str


def __getattr__(name: str) -> str:
    """Compute `__version__` lazily, because in a checkout it runs git, which is slower than some commands."""
    if name != "__version__":
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    from shardlift.version import detect_version  # noqa: PLC0415 - deferred to speed up startup

    globals()[name] = version = detect_version()
    return version
