"""Requests that put a cluster into a state that blocks an upgrade."""

from tests.support.remedies.remedy_parser import RestRequest

ALLOCATION = "cluster.routing.allocation"
PIN = "index.routing.allocation.require._name"


def build_cluster_settings_request(**values: object) -> RestRequest:
    """Return a request that updates persistent cluster settings. A double underscore in a key stands for a dot."""
    return (
        "PUT",
        "/_cluster/settings",
        {"persistent": {_to_setting_name(key): value for key, value in values.items()}},
    )


def build_index_settings_request(index: str, settings: dict[str, object]) -> RestRequest:
    return ("PUT", f"/{index}/_settings", settings)


def build_create_index_request(name: str, *, shards: int = 1, replicas: int = 0, **settings: object) -> RestRequest:
    extra_settings = {_to_setting_name(key): value for key, value in settings.items()}
    body = {"settings": {"number_of_shards": shards, "number_of_replicas": replicas, **extra_settings}}
    return ("PUT", f"/{name}?wait_for_active_shards=all", body)


def _to_setting_name(key: str) -> str:
    return key.replace("__", ".")
