"""Test data for which two engine versions return different results, and helpers that run the comparison."""

from __future__ import annotations

import json
import random
import re
import shutil
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Any

import httpx

from shardlift.images.catalogue import Catalogue
from shardlift.images.store import ImageStore
from tests.support.engine.cluster import shared_images
from tests.support.engine.secured import ADMIN
from tests.support.fake_hosts.certificates import trusting
from tests.support.quick_start import Shardlift
from tests.support.real_hosts import packages
from tests.support.real_hosts.base import complete
from tests.support.real_hosts.books import Books

_COMPARED_S = 900
PATCH = "opensearch:2.19.5"
SECRET = "zebrafinch"
"""A word that most documents contain. It must not appear in any output unless --show-values is given."""
_WORDS = [
    SECRET,
    *(f"{one}{two}" for one in ("bo", "ka", "mi", "ru", "te") for two in ("lan", "rix", "som", "vu", "x")),
]
_TAGS = [f"{SECRET}-tag", "cat", "dog", "owl", "eel", "bee"]
_MONTHS = ("Jan", "Feb", "Okt", "Dez")
SHOP = {
    "title": {"type": "text", "analyzer": "plain"},
    "tag": {"type": "keyword"},
    "price": {"type": "float"},
    "sold": {"type": "date"},
    "parts": {"type": "nested", "properties": {"count": {"type": "integer"}}},
}
LETTERS = {"sent": {"type": "date", "format": "dd MMM yyyy", "locale": "de"}, "to": {"type": "keyword"}}
_ANALYSIS = {"analyzer": {"plain": {"tokenizer": "standard", "filter": ["dull"]}}}


def create(books: Books, name: str, fields: dict[str, Any], **settings: object) -> None:
    """Create an index whose analyzer requires a stop word file in the nodes' configuration directory."""
    for host in books.hosts:
        words = f"/etc/{books.engine}/dull.txt"
        books.rack.run(host, f"echo box | sudo install -m 640 -g {books.engine} /dev/stdin {words}")
    analysis = _ANALYSIS | {"filter": {"dull": {"type": "stop", "stopwords_path": "dull.txt"}}}
    own = {"number_of_shards": 2, "auto_expand_replicas": "0-1", "analysis": analysis, **settings}
    books.call("PUT", f"/{name}", {"settings": own, "mappings": {"properties": fields}}).raise_for_status()


def write(
    books: Books, name: str, documents: list[dict[str, Any]], header: Callable[[int], dict[str, Any]] = lambda _: {}
) -> None:
    for first in range(0, len(documents), 5000):
        page = enumerate(documents[first : first + 5000], first)
        lines = "".join(f"{json.dumps({'create': header(at)})}\n{json.dumps(one)}\n" for at, one in page)
        answer = httpx.post(
            f"{books.url}/{name}/_bulk?refresh=true&filter_path=errors", content=lines, auth=ADMIN,
            headers={"Content-Type": "application/x-ndjson"}, verify=trusting(books.ca), timeout=300,
        )  # fmt: skip
        assert answer.json() == {"errors": False}


def goods(count: int, seed: int = 1) -> list[dict[str, Any]]:
    chance = random.Random(seed)
    return [
        {
            "title": " ".join(chance.choices(_WORDS, range(len(_WORDS), 0, -1), k=chance.randint(2, 12))),
            "tag": chance.choices(_TAGS, (9, 5, 3, 2, 1, 1))[0],
            "price": round(chance.lognormvariate(3, 1), 2),
            "sold": f"202{chance.randrange(4)}-{chance.randint(1, 12):02}-{chance.randint(1, 28):02}T10:00:00Z",
            "parts": [{"count": chance.randrange(9)} for _ in range(chance.randrange(2))],
        }
        for _ in range(count)
    ]


def fill(books: Books, count: int = 12_000) -> None:
    """Create the `shop` index, an empty index with the same mapping, and a `letters` index with German dates."""
    for name, fields in (("shop", SHOP), ("shop-next", SHOP), ("letters", LETTERS)):
        create(books, name, fields)
    write(books, "shop", goods(count))
    write(books, "letters", [{"sent": f"{1 + at % 28:02} {_MONTHS[at % 4]} 2020", "to": SECRET} for at in range(200)])
    books.call("POST", "/shop,letters/_flush").raise_for_status()


def delete_some(books: Books) -> None:
    """Delete some documents from the `shop` index, so that its segments contain deletions."""
    for hit in books.call("GET", "/shop/_search?size=20&_source=false").json()["hits"]["hits"]:
        books.call("DELETE", f"/shop/_doc/{hit['_id']}").raise_for_status()


def take_snapshot(books: Books) -> None:
    books.call("PUT", "/_snapshot/shelf", {"type": "fs", "settings": {"location": "shelf"}}).raise_for_status()
    books.call("PUT", "/_snapshot/shelf/nightly?wait_for_completion=true").raise_for_status()


def patch_release() -> Path:
    """Return an apt repository with the patch release. Call this before joining the hosts' network."""
    make = partial(packages._make_debs, references=[PATCH], fill=_without_security)
    return complete(packages.share() / "repo-patch", make)


def _without_security(reference: str, root: Path) -> Path:
    """Unpack a release without its security plugin, which is unavailable. The sandbox would disable it anyway."""
    store, image = ImageStore(shared_images()), Catalogue(shared_images()).find(reference)
    store.pull(image)
    engine = Path(shutil.copytree(store.unpack(image), root / str(image.version), symlinks=True))
    options = engine / "config/jvm.options"
    options.write_text(re.sub("(?m)^.*jdk.incubator.vector.*\n", "", options.read_text()))
    return engine


def offer_patch(books: Books) -> None:
    source = "deb [trusted=yes] file:/srv/share/repo-patch ./"
    books.rack.run("h1", f"echo '{source}' | sudo tee /etc/apt/sources.list.d/patch.list")


def begin(home: Path, folder: Path, to: str, *options: str) -> Shardlift:
    """Start `shardlift compare`, with its stdout and stderr redirected to files in the given directory."""
    output, errors = folder / "output", folder / "errors"
    for file in (output, errors):
        file.unlink(missing_ok=True)
    return Shardlift(home, "compare", "books", "--to", to, *options, output=output, errors=errors)


def compare(home: Path, folder: Path, to: str, *options: str) -> dict[str, Any]:
    """Run a comparison, assert that its exit code matches its result, and return the JSON report."""
    code = begin(home, folder, to, "--json", *options).wait(_COMPARED_S)
    assert code in {0, 3}, (folder / "errors").read_text()
    found: dict[str, Any] = json.loads((folder / "output").read_text())
    assert (found["gate"]["passed"] if found.get("gate") else found.get("ok")) is (code == 0), found
    return found
