"""Fills a secured cluster, and reads back what its users see. It uses only HTTP, and none of Shardlift's code."""

from collections.abc import Mapping
from typing import Any

import httpx

APPLICATION = ("shop", "Checkout-horse-4")
_ELASTIC = ("elastic", "Original-horse-5")
_INDICES = "books,orders-*,.shop-state"
_OWN_TO_A_CLUSTER = ("index.uuid", "index.history.uuid")
_OBJECTS = (
    "_cluster/settings?flat_settings=true",
    "_ingest/pipeline",
    "_index_template/orders",
    "_component_template/order-fields",
    "_template/invoices",
    f"{_INDICES}/_alias",
    f"{_INDICES}/_mapping",
)


def send(client: httpx.Client, request: str, body: object = None) -> Any:
    method, path = request.split()
    response = client.request(method, f"/{path}", json=body)
    assert response.is_success, f"{request}: {response.text}"
    return response.json()


def fill_cluster(client: httpx.Client) -> None:
    settings = {"action.auto_create_index": "+orders-*,+.*,-*", "cluster.routing.allocation.exclude._name": "retired"}
    send(client, "PUT _cluster/settings", {"persistent": settings})
    send(client, "PUT _ingest/pipeline/orders", {"description": "checks orders", "processors": []})
    fields = {"mappings": {"properties": {"code": {"type": "keyword"}}}}
    send(client, "PUT _component_template/order-fields", {"template": fields})
    template = {"index_patterns": ["orders-*"], "composed_of": ["order-fields"]}
    send(client, "PUT _index_template/orders", template | {"template": {"settings": {"default_pipeline": "orders"}}})
    send(client, "PUT _template/invoices", {"index_patterns": ["invoices-*"], **fields})
    send(client, "PUT books", {"aliases": {"cheap": {"filter": {"range": {"price": {"lt": 3}}}}}, "mappings": {
        "properties": {"price": {"type": "long"}}
    }})  # fmt: skip
    send(client, "PUT orders-000001", {"aliases": {"orders": {"is_write_index": True}}})
    send(client, "PUT .shop-state", {"settings": {"hidden": True}})
    for number in range(5):
        send(client, f"PUT books/_doc/{number}", {"price": number})
    send(client, "PUT orders/_doc/1", {"code": "A 1"})
    send(client, "PUT .shop-state/_doc/1", {"is_open": True})


def add_logins(client: httpx.Client, engine: str) -> dict[str, str]:
    """Create users and a role, and return the Authorization header of each login."""

    def encode(login: tuple[str, str]) -> str:
        return next(httpx.BasicAuth(*login).auth_flow(httpx.Request("GET", "/"))).headers["Authorization"]

    if engine == "opensearch":
        role = {"index_permissions": [{"index_patterns": ["books"], "allowed_actions": ["read"]}]}
        send(client, "PUT _plugins/_security/api/roles/reader", role)
        send(client, "PUT _plugins/_security/api/rolesmapping/reader", {"users": [APPLICATION[0]]})
        send(client, f"PUT _plugins/_security/api/internalusers/{APPLICATION[0]}", {"password": APPLICATION[1]})
        return {"user": encode(APPLICATION)}
    role = {"indices": [{"names": ["books"], "privileges": ["read"]}]}
    send(client, "PUT _security/role/reader", role)
    send(client, f"PUT _security/user/{APPLICATION[0]}", {"password": APPLICATION[1], "roles": ["reader"]})
    send(client, f"PUT _security/user/{_ELASTIC[0]}/_password", {"password": _ELASTIC[1]})
    key = send(client, "POST _security/api_key", {"name": "shop", "role_descriptors": {"reader": role}})
    return {"user": encode(APPLICATION), "API key": f"ApiKey {key['encoded']}", "elastic": encode(_ELASTIC)}


def read_contents(client: httpx.Client, logins: Mapping[str, str]) -> dict[str, Any]:
    """Return the documents, settings, objects and aliases, and what each login may read."""
    contents = {path: send(client, f"GET {path}") for path in _OBJECTS}
    send(client, f"POST {_INDICES}/_refresh")
    hits = send(client, f"GET {_INDICES}/_search?size=100")["hits"]["hits"]
    contents["documents"] = {(hit["_index"], hit["_id"]): hit["_source"] for hit in hits}
    for index, entry in send(client, f"GET {_INDICES}/_settings?flat_settings=true").items():
        contents[index] = {key: value for key, value in entry["settings"].items() if key not in _OWN_TO_A_CLUSTER}
    for name, header in logins.items():
        searches = (
            client.get(f"/{index}/_search", headers={"Authorization": header}, auth=None)
            for index in ("books", "orders")
        )
        contents[name] = [response.status_code for response in searches]
    return contents
