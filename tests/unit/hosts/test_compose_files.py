"""Edits of Compose files change only the necessary lines, and can be undone."""

from __future__ import annotations

from types import SimpleNamespace

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from shardlift.errors import DriverError
from shardlift.hosts.compose.compose_file import ComposeFile
from shardlift.hosts.compose.dashboards import is_ready_response
from shardlift.hosts.compose.file_edit import EditConflictError, File, FileEdit
from shardlift.hosts.compose.image_edits import plan_image_change
from shardlift.hosts.compose.project import Project, Sources
from shardlift.hosts.compose.settings_edits import change_environment
from shardlift.hosts.protocol import Completed

IMAGE = "opensearchproject/opensearch"
TEXT = f"""\
# Überall die gleiche Version
x-node: &node
  image: {IMAGE}:${{VERSION}}
services:
  merged:
    <<: *node
    environment:
      - node.master=${{MASTER}}
      - PASSWORD=hidden-horse
  quoted:   # a comment
    image: '{IMAGE}:2.19.1'  # keep me
    entrypoint:
      - /bin/sh

      - -c
    environment: {{a.b: c}}
  plain:
      image: {IMAGE}:2.19.1
      environment:
          discovery.type: single-node
"""
SERVICES = ("merged", "quoted", "plain")
STYLES = {
    "LF": TEXT,
    "CRLF": TEXT.replace("\n", "\r\n"),
    "no final line ending": TEXT.rstrip(),
    "byte order mark": f"\ufeff{TEXT}",
}


def pin(text: str, service: str) -> FileEdit:
    after = ComposeFile("compose.yaml", text).set_value(("services", service, "image"), f"{IMAGE}:3.5.0")
    return FileEdit(File("compose.yaml"), text, after)


def plan(text: str, **resolved: object):
    sources = Sources({"services": {"search": resolved}}, (ComposeFile("compose.yaml", text),), {})
    return plan_image_change(sources, "search", "2.19.1", "3.5.0")


@pytest.mark.parametrize("text", STYLES.values(), ids=STYLES.keys())
def test_a_new_image_changes_one_line(text: str) -> None:
    ending = "\r\n" if "\r" in text else "\n"
    assert pin(text, "quoted").after == text.replace("2.19.1'", "3.5.0'")
    assert pin(text, "merged").after == text.replace("    <<:", f"    image: {IMAGE}:3.5.0{ending}    <<:")


@pytest.mark.parametrize("text", STYLES.values(), ids=STYLES.keys())
@pytest.mark.parametrize("service", SERVICES)
def test_a_hold_changes_only_its_service_and_leaves_no_trace(text: str, service: str) -> None:
    file = ComposeFile("compose.yaml", text)
    held = ComposeFile("compose.yaml", file.hold(service))

    assert file.list_changed_services(held.text) == {service}
    assert held.resolve("services", service, "entrypoint")[:2] == ["sh", "-c"]
    assert held.hold(service) == held.text
    assert held.release(service) == text


@settings(derandomize=True, max_examples=40, deadline=None)
@given(st.sampled_from(list(STYLES.values())), st.permutations(SERVICES), st.permutations(SERVICES), st.data())
def test_edits_are_undone_in_any_order_and_keep_the_lines_of_the_user(text: str, first, second, data) -> None:
    edits, current = {service: pin(text, service) for service in SERVICES}, text
    for service in first:
        current = edits[service].apply(current)
        assert edits[service].apply(current) == current
    assert current.count(":3.5.0") == len(SERVICES)
    lines, own = current.splitlines(keepends=True), "# mine\r\n" if "\r" in text else "# mine\n"
    lines.insert(data.draw(st.integers(1, len(lines) - 1)), own)
    current = "".join(lines)

    for service in second:
        current = edits[service].undo(current)

    assert own in current
    assert current.replace(own, "") == text


def test_a_line_that_the_user_has_edited_is_never_overwritten() -> None:
    edited = TEXT.replace("2.19.1'", "2.19.2'")
    with pytest.raises(EditConflictError, match="line 11"):
        pin(TEXT, "quoted").apply(edited)
    assert pin(TEXT, "quoted").undo(edited) == edited


def test_a_renamed_setting_keeps_its_variable_and_the_diff_shows_no_neighbour() -> None:
    model = {"services": {"merged": {"environment": {"node.master": "true", "PASSWORD": "hidden-horse"}}}}
    sources = Sources(model, (ComposeFile("compose.yaml", TEXT),), {})

    (edit,) = change_environment(sources, "merged", {"node.manager": "true"}).edits

    assert edit.after == TEXT.replace("node.master=", "node.manager=")
    assert "hidden-horse" not in edit.diff + repr(edit) + repr(sources)


def test_what_cannot_be_edited_line_by_line_is_refused() -> None:
    with pytest.raises(DriverError, match=r"cannot edit services\.quoted\.environment"):
        ComposeFile("compose.yaml", TEXT).remove(("services", "quoted", "environment", "a.b"))
    with pytest.raises(DriverError, match="is reused by other"):
        plan(f"services:\n  search: &x\n    image: {IMAGE}:2.19.1\n  other:\n    <<: *x\n", image=f"{IMAGE}:2.19.1")


def test_an_invalid_file_is_not_quoted() -> None:
    with pytest.raises(DriverError, match="at line 2") as raised:
        ComposeFile("compose.yaml", "a: b\n\tPASSWORD: hidden-horse\n")
    assert "hidden-horse" not in str(raised.value)


@pytest.mark.parametrize(
    ("old", "new"),
    [
        (f"{IMAGE}:2", f"{IMAGE}:3.5.0"),
        (IMAGE, f"{IMAGE}:3.5.0"),
        (f"{IMAGE}:2.19.1@sha256:{'0' * 64}", f"{IMAGE}:3.5.0"),
        (f"mirror:5000/{IMAGE}:2.19.1-arm64", f"mirror:5000/{IMAGE}:3.5.0-arm64"),
    ],
)
def test_the_new_tag_is_exact(old: str, new: str) -> None:
    assert plan(f"services:\n  search:\n    image: {old}\n", image=old).new_image == new


@pytest.mark.parametrize(
    ("status", "body", "ready"),
    [
        (200, b'{"status": {"overall": {"level": "available"}}}', True),
        (200, b'{"status": {"overall": {"state": "red"}}}', False),
        (200, b"<html>", False),
        (401, b"", True),
        (503, b"Kibana server is not ready yet", False),
    ],
)
def test_when_dashboards_are_ready(status: int, body: bytes, *, ready: bool) -> None:
    assert is_ready_response(status, body) is ready


class FlakyDocker:
    """Fails its first command after part of the output."""

    host = SimpleNamespace(name="host-1")

    def __init__(self) -> None:
        self.results = [Completed(1, b"services:\n", "cat: read error: Input/output error")]

    async def call(self, argv):
        return self.results.pop() if self.results else Completed(0, b"services:\n  search: {}\n", "")

    async def run(self, *argv, action):
        return (await self.call(argv)).stdout


async def test_the_output_of_a_failed_read_never_counts_as_the_file():
    with pytest.raises(DriverError, match="Input/output error"):
        await Project(FlakyDocker(), "helper").read(File("/srv/shop/compose.yaml"))
