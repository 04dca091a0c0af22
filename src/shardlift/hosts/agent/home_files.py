"""Parsers for the responses of `shell/home_files.sh` and `shell/trust_store.sh`."""

from __future__ import annotations

from collections.abc import Iterator

from shardlift.hosts.agent.node import AgentResponse
from shardlift.messages.formatting import format_names
from shardlift.messages.quoting import to_printable
from shardlift.model.home_files import HomeChanges, HomeFile, TrustStoreState


def parse_home_changes(response: AgentResponse) -> HomeChanges:
    files = tuple(
        HomeFile(name, change, copied=copy != "none", restorable=copy == "restorable")
        for name, change, copy in response.get_rows("file")
    )
    return HomeChanges(
        files=files,
        omitted=int(response.get_value("total")) - len(files),
        trust_store=TrustStoreState(response.get_value("trust_store")),
        has_original={"yes": True, "no": False}.get(response.get_value("original")),
        is_partial=not response.get_value("protocol"),  # reported from protocol 8 on
    )


def describe_carried_files(response: AgentResponse) -> Iterator[str]:
    """Yield what an installation did with the operator's files."""
    if aliases := response.get_values("carried"):
        yield f"certificates carried over to the new JDK: {format_names(aliases)}"
    if response.get_value("uncarried"):
        yield "any certificates that you added to the old JDK were not carried over"
    if directory := response.get_value("copies"):
        yield f"copies of your files are in {to_printable(directory)}"
