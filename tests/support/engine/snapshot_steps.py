"""The steps of snapshot tests on real nodes: write documents, run a command, and read the documents back."""

from pathlib import Path

import httpx

from tests.support.cli_process import ShardliftProcess


def write_documents(client: httpx.Client, numbers: range, text: str) -> None:
    for number in numbers:
        client.put(f"/books/_doc/{number}", json={"text": text}).raise_for_status()
    client.post("/books/_flush").raise_for_status()


def fetch_document_texts(client: httpx.Client, index: str) -> list[str]:
    hits = client.get(f"/{index}/_search?size=100").raise_for_status().json()["hits"]["hits"]
    return sorted(hit["_source"]["text"] for hit in hits)


def capture_cli_output(home: Path, line: str, *, succeeds: bool = True) -> str:
    output = home / "output"
    output.unlink(missing_ok=True)
    exit_code = ShardliftProcess(home, *line.split(), output=output, errors=output).wait(600)
    assert (exit_code == 0) == succeeds, output.read_text()
    return " ".join(output.read_text().split())
