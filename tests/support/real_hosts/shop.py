"""Test data for which two engine versions return different results, and helpers that run the comparison."""

import json
import random
import re
import shutil
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Any

import httpx

from shardlift.images.catalog import ImageCatalog
from shardlift.images.store import ImageStore
from tests.support import needs
from tests.support.cli_process import ShardliftProcess
from tests.support.engine.cluster import get_shared_images_dir
from tests.support.engine.secured import ADMIN
from tests.support.fake_hosts.certificates import make_client_ssl_context
from tests.support.real_hosts import packages
from tests.support.real_hosts.base import build_dir_once
from tests.support.real_hosts.books import BooksCluster

_COMPARE_TIMEOUT_S = 900
TEMPLATE_BUG = "opensearch:3.6.0"
PATCH = "opensearch:2.19.5"
SECRET = "zebrafinch"
"""A word that most documents contain. It must not appear in any output unless --show-values is given."""
_WORDS = [
    SECRET,
    *(f"{prefix}{two}" for prefix in ("bo", "ka", "mi", "ru", "te") for two in ("lan", "rix", "som", "vu", "x")),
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


def create_index(books: BooksCluster, name: str, fields: dict[str, Any], **settings: object) -> None:
    """Create an index whose analyzer requires a stop word file in the nodes' configuration directory."""
    for host in books.hosts:
        stopwords_path = f"/etc/{books.engine}/dull.txt"
        books.rack.run(host, f"echo box | sudo install -m 640 -g {books.engine} /dev/stdin {stopwords_path}")
    analysis = _ANALYSIS | {"filter": {"dull": {"type": "stop", "stopwords_path": "dull.txt"}}}
    index_settings = {"number_of_shards": 2, "auto_expand_replicas": "0-1", "analysis": analysis, **settings}
    books.request(
        "PUT", f"/{name}", {"settings": index_settings, "mappings": {"properties": fields}}
    ).raise_for_status()


def index_documents(
    books: BooksCluster,
    name: str,
    documents: list[dict[str, Any]],
    header: Callable[[int], dict[str, Any]] = lambda _: {},
) -> None:
    for first in range(0, len(documents), 5000):
        batch = enumerate(documents[first : first + 5000], first)
        lines = "".join(f"{json.dumps({'create': header(at)})}\n{json.dumps(document)}\n" for at, document in batch)
        response = httpx.post(
            f"{books.url}/{name}/_bulk?refresh=true&filter_path=errors", content=lines, auth=ADMIN,
            headers={"Content-Type": "application/x-ndjson"}, verify=make_client_ssl_context(books.ca), timeout=300,
        )  # fmt: skip
        assert response.json() == {"errors": False}


def generate_products(count: int, seed: int = 1) -> list[dict[str, Any]]:
    rng = random.Random(seed)
    return [
        {
            "title": " ".join(rng.choices(_WORDS, range(len(_WORDS), 0, -1), k=rng.randint(2, 12))),
            "tag": rng.choices(_TAGS, (9, 5, 3, 2, 1, 1))[0],
            "price": round(rng.lognormvariate(3, 1), 2),
            "sold": f"202{rng.randrange(4)}-{rng.randint(1, 12):02}-{rng.randint(1, 28):02}T10:00:00Z",
            "parts": [{"count": rng.randrange(9)} for _ in range(rng.randrange(2))],
        }
        for _ in range(count)
    ]


def create_sample_indices(books: BooksCluster, count: int = 12_000) -> None:
    """Create the `shop` index, an empty index with the same mapping, and a `letters` index with German dates."""
    for name, fields in (("shop", SHOP), ("shop-next", SHOP), ("letters", LETTERS)):
        create_index(books, name, fields)
    index_documents(books, "shop", generate_products(count))
    index_documents(
        books, "letters", [{"sent": f"{1 + at % 28:02} {_MONTHS[at % 4]} 2020", "to": SECRET} for at in range(200)]
    )
    books.request("POST", "/shop,letters/_flush").raise_for_status()


def delete_sample_documents(books: BooksCluster) -> None:
    """Delete some documents from the `shop` index, so that its segments contain deletions."""
    for hit in books.request("GET", "/shop/_search?size=20&_source=false").json()["hits"]["hits"]:
        books.request("DELETE", f"/shop/_doc/{hit['_id']}").raise_for_status()


def take_snapshot(books: BooksCluster) -> None:
    books.request("PUT", "/_snapshot/shelf", {"type": "fs", "settings": {"location": "shelf"}}).raise_for_status()
    books.request("PUT", "/_snapshot/shelf/nightly?wait_for_completion=true").raise_for_status()


def build_patch_repository() -> Path:
    """Return an apt repository with the patch release. Call this before joining the hosts' network."""
    make = partial(packages._build_apt_repository, references=[PATCH], fill=_unpack_without_security)
    return build_dir_once(packages.get_share_dir() / "repo-patch", make)


def build_template_bug_repository() -> Path:
    """Return an apt repository with a release that merges templates incorrectly. Call this like the previous one."""

    def unpack(reference: str, root: Path) -> Path:
        """Bundle a complete JDK, because this release creates no index without the locale data for Thai."""
        engine, java = _unpack_without_security(reference, root), needs.require_java(reference).home
        unneeded = shutil.ignore_patterns("jmods", "src.zip")
        shutil.copytree(java, engine / "jdk", ignore_dangling_symlinks=True, ignore=unneeded)
        return engine

    make = partial(packages._build_apt_repository, references=[TEMPLATE_BUG], fill=unpack)
    return build_dir_once(packages.get_share_dir() / "repo-template-bug", make)


def _unpack_without_security(reference: str, root: Path) -> Path:
    """Unpack a release without its security plugin, which is unavailable. The sandbox would disable it anyway."""
    store, image = ImageStore(get_shared_images_dir()), ImageCatalog(get_shared_images_dir()).find(reference)
    store.pull(image)
    engine = Path(shutil.copytree(store.unpack(image), root / str(image.version), symlinks=True))
    options = engine / "config/jvm.options"
    options.write_text(re.sub("(?m)^.*jdk.incubator.vector.*\n", "", options.read_text()))
    return engine


def add_patch_repository(books: BooksCluster) -> None:
    source = "deb [trusted=yes] file:/srv/share/repo-patch ./"
    books.rack.run("h1", f"echo '{source}' | sudo tee /etc/apt/sources.list.d/patch.list")


def start_comparison(home: Path, directory: Path, to: str, *options: str) -> ShardliftProcess:
    """Start `shardlift compare`, with its stdout and stderr redirected to files in the given directory."""
    output, errors = directory / "output", directory / "errors"
    for file in (output, errors):
        file.unlink(missing_ok=True)
    return ShardliftProcess(home, "compare", "books", "--to", to, *options, output=output, errors=errors)


def run_comparison(home: Path, directory: Path, to: str, *options: str) -> dict[str, Any]:
    """Run a comparison, assert that its exit code matches its result, and return the JSON report."""
    code = start_comparison(home, directory, to, "--json", *options).wait(_COMPARE_TIMEOUT_S)
    assert code in {0, 3}, (directory / "errors").read_text()
    report: dict[str, Any] = json.loads((directory / "output").read_text())
    assert (report["gate"]["passed"] if report.get("gate") else report.get("ok")) is (code == 0), report
    return report
