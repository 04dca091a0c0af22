"""Features for the application of `full_cluster.py`. Four of them break between OpenSearch 2.19 and 3."""

import json

from tests.support.engine.application import SampleApplication
from tests.support.real_hosts import shop
from tests.support.real_hosts.books import BooksCluster
from tests.support.real_hosts.shop import SECRET

_SETTINGS = {"number_of_replicas": 0}
STORED_SCRIPT = {"size": 3, "sort": ["price"], "script_fields": {"age": {"script": {"id": "sold-at"}}}}
TEMPLATE = {"id": "relevant", "params": {"text": "tevu"}}
INVOICE = {"issued": "3 September 2026", "customer": SECRET}
UNAFFECTED = {
    "cheap/_search": {"sort": ["price"]},
    "products/_search": {"sort": ["price"]},
    "products/_search/template": {"id": "by-brand", "params": {"brand": "acme"}},
    "pictures/_search": {"query": {"knn": {"at": {"vector": [2.1, 2.1], "k": 2}}}},
    "shop/_search": {"query": {"match": {"title": SECRET}}},
    "events/_count": {},
}


def build_weekday_query(*, fixed: bool) -> dict[str, object]:
    script = f"doc['sold'].value.{'get(ChronoField.DAY_OF_WEEK)' if fixed else 'dayOfWeek'}"
    return {"size": 0, "aggs": {"days": {"terms": {"script": script}}}}


def build_query_file(*, fixed: bool) -> str:
    """Return the contents of a query file in which the three incompatible searches are on lines 1, 3 and 5."""
    breaking = [("shop/_search", STORED_SCRIPT), ("shop/_search/template", TEMPLATE)]
    requests = [*breaking, ("shop/_search", build_weekday_query(fixed=fixed)), *UNAFFECTED.items()]
    return "".join(f"GET {path}\n{json.dumps(body)}\n" for path, body in requests)


def store_scripts_and_pipeline(app: SampleApplication, *, fixed: bool) -> None:
    millis = f"doc['sold'].value.{'toInstant().toEpochMilli()' if fixed else 'millis'}"
    app.request_as_admin("PUT _scripts/sold-at", {"script": {"lang": "painless", "source": millis}})
    search = {"query": {"match": {"title": "{{text}}"}}, **({} if fixed else {"min_score": 2.5})}
    app.request_as_admin("PUT _scripts/relevant", {"script": {"lang": "mustache", "source": search}})
    date = {"field": "issued", "formats": ["d MMMM yyyy"], **({"locale": "en"} if fixed else {})}
    received = {"field": "received", "value": "{{_ingest.timestamp}}"}
    minute = {
        "field": "received",
        "target_field": "minute",
        "formats": ["ISO8601"],
        "output_format": "yyyy-MM-dd HH:mm",
    }
    app.request_as_admin(
        "PUT _ingest/pipeline/invoices", {"processors": [{"date": date}, {"set": received}, {"date": minute}]}
    )


def install_breaking_features(books: BooksCluster, app: SampleApplication) -> None:
    shop.create_index(books, "shop", shop.SHOP, number_of_shards=1)
    shop.index_documents(books, "shop", shop.generate_products(1000))
    store_scripts_and_pipeline(app, fixed=False)
    app.request_as_admin("PUT invoices", {"settings": {**_SETTINGS, "default_pipeline": "invoices"}})
    app.request_as_admin("POST invoices/_doc?refresh=true", INVOICE)
    consuming = [{"rename": {"field": "raw", "target_field": "parsed", "ignore_missing": True}}]
    app.request_as_admin("PUT _ingest/pipeline/consuming", {"processors": consuming})
    for name in ("security-auditlog-2026.01.05", "top_queries-2026.01.05-1"):
        app.request_as_admin(f"PUT {name}", {"settings": _SETTINGS})
    fields = {
        "labels": {"type": "flat_object"},
        "family": {"type": "join", "relations": {"question": "reply"}},
        "alert": {"type": "percolator"},
        "title": {"type": "text"},
    }
    app.request_as_admin("PUT logs-forum-eu", {"settings": _SETTINGS, "mappings": {"properties": fields}})
    documents = [
        {"family": "question", "labels": {"app": {"tier": SECRET}}},
        {"family": {"name": "reply", "parent": "0"}, "alert": {"match": {"title": SECRET}}},
    ]
    for number, document in enumerate(documents):
        app.request_as_admin(f"PUT logs-forum-eu/_doc/{number}?routing=0&refresh=true", document)
