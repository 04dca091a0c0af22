"""A sample application that runs as a restricted user and depends on cluster metadata as well as documents.

It writes through aliases and pipelines, rolls over indices, and runs a stored script, a search template and a vector
search. Elasticsearch 6.8 has neither data streams nor vectors, so there it uses a rollover alias with an ILM policy.
"""

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any
from uuid import uuid4

import httpx

from tests.support.engine.secured import ADMIN

USER = ("shop", "Checkout-horse-4")
PRODUCTS, EVENTS, ORDERS, VECTORS = "products-v2", "events", "orders", "pictures"
INDICES = f"{PRODUCTS},{EVENTS},{ORDERS}-*,{VECTORS}"
_COUNT = 6
_ONE_SHARD = {"number_of_shards": 1, "auto_expand_replicas": "0-1"}
_PATTERNS = ["products*", "cheap", "events*", ".ds-events*", "orders*", VECTORS]
ROLES = {
    "opensearch": {
        "cluster_permissions": ["cluster_composite_ops", "indices:data/read/search/template"],
        "index_permissions": [
            {
                "index_patterns": _PATTERNS,
                "allowed_actions": ["crud", "create_index", "indices:admin/refresh*", "indices:admin/mapping/auto_put"],
            },
            # The security plugin of 2.19.1 checks a rollover against all indices.
            {"index_patterns": ["*"], "allowed_actions": ["indices:admin/rollover", "indices:monitor/stats"]},
        ],
    },
    "elasticsearch": {"indices": [{"names": _PATTERNS, "privileges": ["read", "write", "manage"]}]},
}

Send = Callable[[str, str, object, tuple[str, str]], httpx.Response]


@dataclass
class SampleApplication:
    """A client that installs and verifies the sample application's features.

    `send` takes the HTTP method, the path, the body and the credentials.
    """

    send: Send
    engine: str = "opensearch"

    @property
    def _is_opensearch(self) -> bool:
        return self.engine == "opensearch"

    def request_as_admin(self, request: str, body: object = None) -> Any:
        return self._request(request, body, ADMIN)

    def request_as_user(self, request: str, body: object = None) -> Any:
        return self._request(request, body, USER)

    def _request(self, request: str, body: object, credentials: tuple[str, str]) -> Any:
        method, path = request.split(" ")
        response = self.send(method, f"/{path}", body, credentials)
        assert response.is_success, f"{request} as {credentials[0]}: {response.status_code} {response.text}"
        return response.json()

    def add_user(self) -> None:
        """Create the application's user and role, as configuration management would on a new cluster."""
        if self._is_opensearch:
            self.request_as_admin("PUT _plugins/_security/api/roles/shop", ROLES[self.engine])
            user = {"password": USER[1], "opendistro_security_roles": ["shop"]}
            self.request_as_admin(f"PUT _plugins/_security/api/internalusers/{USER[0]}", user)
        else:
            self.request_as_admin("PUT _xpack/security/role/shop", ROLES[self.engine])
            self.request_as_admin(f"PUT _xpack/security/user/{USER[0]}", {"password": USER[1], "roles": ["shop"]})

    def install(self) -> None:
        self.add_user()
        self.install_objects()

    def install_objects(self) -> None:
        self._install_products()
        self.install_orders(with_ilm=not self._is_opensearch)
        if self._is_opensearch:
            self._install_events()
            self._install_vectors()
        self.check_features()

    def _build_mappings(self, **fields: object) -> dict[str, object]:
        return {"properties": fields} if self._is_opensearch else {"_doc": {"properties": fields}}

    def _install_products(self) -> None:
        for name, script in {
            "add-tax": {"lang": "painless", "source": "ctx.gross = ctx.price * 2"},
            "rank": {"lang": "painless", "source": "doc['price'].value * params.factor"},
            "by-brand": {"lang": "mustache", "source": '{"query": {"term": {"brand": "{{brand}}"}}}'},
        }.items():
            self.request_as_admin(f"PUT _scripts/{name}", {"script": script})
        self.request_as_admin("PUT _ingest/pipeline/prices", {"processors": [{"script": {"id": "add-tax"}}]})
        steps = [{"lowercase": {"field": "brand"}}, {"pipeline": {"name": "prices"}}]
        self.request_as_admin("PUT _ingest/pipeline/products", {"processors": steps})
        settings = {**_ONE_SHARD, "default_pipeline": "products"}
        if self._is_opensearch:
            hide = {"request_processors": [{"filter_query": {"query": {"range": {"price": {"lt": 1000}}}}}]}
            self.request_as_admin("PUT _search/pipeline/listed", hide)
            settings["search.default_pipeline"] = "listed"
        aliases = {"products": {}, "cheap": {"filter": {"range": {"price": {"lte": 2}}}}}
        mappings = self._build_mappings(brand={"type": "keyword"}, price={"type": "long"})
        self.request_as_admin(f"PUT {PRODUCTS}", {"settings": settings, "mappings": mappings, "aliases": aliases})
        for number in range(1, _COUNT + 1):
            self.request_as_user(f"PUT products/_doc/{number}", {"brand": "ACME", "price": number})

    def install_orders(self, *, with_ilm: bool = False) -> None:
        """Create a rollover index with a write alias and a legacy template.

        Without ILM, this needs no engine module.
        """
        settings: dict[str, object] = dict(_ONE_SHARD)
        if with_ilm:
            self.request_as_admin(
                "PUT _ilm/policy/orders", {"policy": {"phases": {"delete": _build_delete_phase("365d")}}}
            )
            settings |= {"lifecycle.name": "orders", "lifecycle.rollover_alias": ORDERS}
        mappings = self._build_mappings(code=_KEYWORD) if with_ilm else {"properties": {"code": _KEYWORD}}
        self.request_as_admin(
            "PUT _template/orders", {"index_patterns": ["orders-*"], "settings": settings, "mappings": mappings}
        )
        self.request_as_admin("PUT orders-000001", {"aliases": {ORDERS: {"is_write_index": True}}})

    def _install_events(self) -> None:
        self.request_as_admin(
            "PUT _ingest/pipeline/events", {"processors": [{"set": {"field": "seen", "value": True}}]}
        )
        fields = {
            "settings": {**_ONE_SHARD, "default_pipeline": "events"},
            "mappings": self._build_mappings(code=_KEYWORD),
        }
        self.request_as_admin("PUT _component_template/event-fields", {"template": fields})
        template = {"index_patterns": [EVENTS], "data_stream": {}, "composed_of": ["event-fields"], "priority": 10}
        self.request_as_admin("PUT _index_template/events", template)
        self.request_as_admin(f"PUT _data_stream/{EVENTS}")

    def _install_vectors(self) -> None:
        vector = {"type": "knn_vector", "dimension": 2, "method": {"name": "hnsw", "engine": "lucene"}}
        self.request_as_admin(
            f"PUT {VECTORS}", {"settings": {**_ONE_SHARD, "knn": True}, "mappings": self._build_mappings(at=vector)}
        )
        for number in range(_COUNT):
            self.request_as_user(f"PUT {VECTORS}/_doc/{number}", {"at": [number, number]})

    def check_features(self, *, rollover: bool = True) -> None:
        """Assert that every feature works."""
        self._check_products()
        self.check_orders(rollover=rollover)
        if self._is_opensearch:
            self._check_rollover(EVENTS, rollover=rollover)
            self.request_as_user(f"POST {VECTORS}/_refresh")
            nearest = {"query": {"knn": {"at": {"vector": [2.1, 2.1], "k": 2}}}, "size": 2}
            assert _get_hit_ids(self.request_as_user(f"POST {VECTORS}/_search", nearest)) == ["2", "3"]

    def check_orders(self, *, rollover: bool = True) -> None:
        self._check_rollover(ORDERS, rollover=rollover)

    def _check_products(self) -> None:
        self.request_as_user("PUT products/_doc/new?refresh=true", {"brand": "Other", "price": 5000})
        assert self.request_as_user("GET products/_doc/new")["_source"] == {
            "brand": "other",
            "price": 5000,
            "gross": 10000,
        }
        assert sorted(_get_hit_ids(self.request_as_user("GET cheap/_search"))) == ["1", "2"]
        assert len(_get_hit_ids(self.request_as_user("GET products/_search"))) == _COUNT + (not self._is_opensearch), (
            "search pipeline"
        )
        by_brand = self.request_as_user(
            "POST products/_search/template", {"id": "by-brand", "params": {"brand": "acme"}}
        )
        assert len(_get_hit_ids(by_brand)) == _COUNT
        ranked = {
            "script_score": {"script": {"id": "rank", "params": {"factor": 3}}},
            "query": {"ids": {"values": [4]}},
        }
        assert (
            self.request_as_user("POST products/_search", {"query": {"function_score": ranked}})["hits"]["max_score"]
            == 12
        )

    def _check_rollover(self, name: str, *, rollover: bool) -> None:
        """Assert that a new backing index gets its mapping and ingest pipeline from the template."""
        before = self.count_documents(name)
        newest = self.request_as_user(f"POST {name}/_rollover")["new_index"] if rollover else None
        document = {"@timestamp": "2026-01-05T12:00:00Z", "code": "Two Words"}
        document_id = self._create_document(name, document)
        query = {"bool": {"filter": [{"ids": {"values": [document_id]}}, {"term": {"code": "Two Words"}}]}}
        (hit,) = self.request_as_user(f"POST {name}/_search", {"query": query})["hits"]["hits"]
        assert newest in {None, hit["_index"]}
        assert hit["_source"] == document | ({"seen": True} if name == EVENTS else {})
        assert self.count_documents(name) == before + 1

    def _create_document(self, name: str, document: object) -> str:
        """Create a document, make it searchable, and return its ID.

        If a node stops before it responds, `send` may repeat the request on another node. With an ID that the engine
        generates, that would store the document twice.
        """
        document_id = uuid4().hex
        response = self.send("PUT", f"/{name}/_doc/{document_id}?op_type=create&refresh=true", document, USER)
        if response.status_code == httpx.codes.CONFLICT:
            print(f"{name}: the first attempt had already stored {document_id}")
            self.request_as_user(f"POST {name}/_refresh")
        else:
            assert response.is_success, response.text
        return document_id

    def count_documents(self, name: str) -> int:
        response = self.request_as_user(f"GET {name}/_count")
        assert response["_shards"]["successful"] == response["_shards"]["total"], response
        return int(response["count"])


_KEYWORD = {"type": "keyword"}


def _build_delete_phase(age: str) -> dict[str, object]:
    return {"min_age": age, "actions": {"delete": {}}}


def _get_hit_ids(response: Any) -> list[str]:
    return [hit["_id"] for hit in response["hits"]["hits"]]
