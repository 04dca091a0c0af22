"""Tests that Compose file edits change only the necessary lines and can be undone."""

from types import SimpleNamespace

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from shardlift.errors import DriverError
from shardlift.hosts.compose.compose_file import ComposeFile
from shardlift.hosts.compose.dashboards import is_ready_response
from shardlift.hosts.compose.file_edit import EditConflictError, File, FileEdit
from shardlift.hosts.compose.image_edits import plan_image_change
from shardlift.hosts.compose.project import ProjectFiles, Sources
from shardlift.hosts.compose.settings_edits import change_environment, list_settings
from shardlift.hosts.protocol import CompletedCommand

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


def pin_image(text: str, service: str) -> FileEdit:
    after = ComposeFile("compose.yaml", text).set_value(("services", service, "image"), f"{IMAGE}:3.5.0")
    return FileEdit(File("compose.yaml"), text, after)


def plan_upgrade(text: str, **resolved: object):
    sources = Sources({"services": {"search": resolved}}, (ComposeFile("compose.yaml", text),), {})
    return plan_image_change(sources, "search", "2.19.1", "3.5.0")


@pytest.mark.parametrize("text", STYLES.values(), ids=STYLES.keys())
def test_image_update_changes_one_line(text: str) -> None:
    ending = "\r\n" if "\r" in text else "\n"
    assert pin_image(text, "quoted").after == text.replace("2.19.1'", "3.5.0'")
    assert pin_image(text, "merged").after == text.replace("    <<:", f"    image: {IMAGE}:3.5.0{ending}    <<:")


@pytest.mark.parametrize("text", STYLES.values(), ids=STYLES.keys())
@pytest.mark.parametrize("service", SERVICES)
def test_entrypoint_override_affects_one_service_and_is_reversible(text: str, service: str) -> None:
    file = ComposeFile("compose.yaml", text)
    overridden = ComposeFile("compose.yaml", file.add_placeholder(service))

    assert file.list_changed_services(overridden.text) == {service}
    assert overridden.resolve("services", service, "entrypoint")[:2] == ["sh", "-c"]
    assert overridden.add_placeholder(service) == overridden.text
    assert overridden.remove_placeholder(service) == text


@pytest.mark.slow
@settings(derandomize=True, max_examples=40, deadline=None)
@given(st.sampled_from(list(STYLES.values())), st.permutations(SERVICES), st.permutations(SERVICES), st.data())
def test_edits_can_be_undone_in_any_order_preserving_user_lines(text: str, first, second, data) -> None:
    edits, current = {service: pin_image(text, service) for service in SERVICES}, text
    for service in first:
        current = edits[service].apply(current)
        assert edits[service].apply(current) == current
    assert current.count(":3.5.0") == len(SERVICES)
    lines, user_line = current.splitlines(keepends=True), "# mine\r\n" if "\r" in text else "# mine\n"
    lines.insert(data.draw(st.integers(1, len(lines) - 1)), user_line)
    current = "".join(lines)

    for service in second:
        current = edits[service].undo(current)

    assert user_line in current
    assert current.replace(user_line, "") == text


def test_user_edited_line_is_never_overwritten(wording) -> None:
    edited = TEXT.replace("2.19.1'", "2.19.2'")
    with pytest.raises(EditConflictError) as raised:
        pin_image(TEXT, "quoted").apply(edited)
    assert raised.value.message == wording
    assert "11" in raised.value.message
    assert pin_image(TEXT, "quoted").undo(edited) == edited


def test_renamed_setting_keeps_variable_and_diff_omits_context() -> None:
    model = {"services": {"merged": {"environment": {"node.master": "true", "PASSWORD": "hidden-horse"}}}}
    sources = Sources(model, (ComposeFile("compose.yaml", TEXT),), {})

    (edit,) = change_environment(sources, "merged", {"node.manager": "true"}).edits

    assert edit.after == TEXT.replace("node.master=", "node.manager=")
    assert "hidden-horse" not in edit.diff + repr(edit) + repr(sources)


def test_edits_to_flow_mappings_and_shared_anchors_are_rejected(wording) -> None:
    with pytest.raises(DriverError) as raised:
        ComposeFile("compose.yaml", TEXT).remove(("services", "quoted", "environment", "a.b"))
    assert raised.value.message == wording
    assert "services.quoted.environment" in raised.value.message
    with pytest.raises(DriverError) as raised:
        plan_upgrade(
            f"services:\n  search: &x\n    image: {IMAGE}:2.19.1\n  other:\n    <<: *x\n", image=f"{IMAGE}:2.19.1"
        )
    assert raised.value.message == wording


@pytest.mark.parametrize(
    "lines",
    [
        f"image:\t{IMAGE}:2.19.1\t# a tab",
        f"image: >-\n      {IMAGE}:2.19.1\n",
        f"image: !override '{IMAGE}:2.19.1'",
        f"image: &image {IMAGE}:2.19.1\n  other:\n    image: *image",
        f"entrypoint:\n      - sh\n      - *word\n    image: {IMAGE}:2.19.1",
        "image: *word",
    ],
)
def test_image_and_entrypoint_are_editable_in_all_yaml_forms(lines: str) -> None:
    text = f"x-word: &word text\n\t\nservices:\n  search:\n    {lines}\n    restart: always\n"
    file, edit = ComposeFile("compose.yaml", text), pin_image(text, "search")

    changed = ComposeFile("compose.yaml", edit.apply(file.add_placeholder("search")))

    assert changed.resolve("services", "search", "image") == f"{IMAGE}:3.5.0"
    assert len(changed.resolve("services", "search", "entrypoint")) == 3
    assert file.list_changed_services(changed.text) == {"search"}
    assert edit.undo(changed.remove_placeholder("search")) == text


_SHARED = "x-node: &node\n  environment: &env\n    a.b: c\n    d.e: f\nservices:\n  search:\n    image: x\n"
_UNSET = {"a.b": "null", "d.e": "null"}


@pytest.mark.parametrize("ending", ["\n", "\r\n"], ids=["LF", "CRLF"])
@pytest.mark.parametrize("rest", ["", "\n", "\n\n  # next\n  other:\n    environment: *env\n"], ids=repr)
@pytest.mark.parametrize(
    ("lines", "expected"),
    [
        ("environment:\n      <<: *env", _UNSET),
        ("environment:\n      <<: *env\n      a.b: own\n      PASSED_ON:", _UNSET | {"PASSED_ON": ""}),
        ("environment: *env", _UNSET),
        ("<<: *node", _UNSET),
        ("env_file: search.env", _UNSET),
        ("environment:\n    - a.b=c\n    - d.e=f", ["d.e"]),
        ("environment:\n      - a.b=first\n      - X=y\n      - a.b=c", ["X=y", "d.e"]),
    ],
)
def test_removed_setting_is_unset_instead_of_empty(lines: str, expected: object, rest: str, ending: str) -> None:
    text = f"{_SHARED}    {lines}{rest}".replace("\n", ending)
    model = {"services": {"search": {"environment": {"a.b": "c", "d.e": "f"}}}}
    file = ComposeFile("compose.yaml", text)
    edits = change_environment(Sources(model, (file,), {}), "search", {}).edits

    current = file.add_placeholder("search")
    for edit in edits * 2:  # a sub-step can run twice
        current = edit.apply(current)

    assert ComposeFile("compose.yaml", current).resolve("services", "search", "environment") == expected
    assert file.list_changed_services(current) == {"search"}
    for edit in reversed(edits * 2):
        current = edit.undo(current)
    assert ComposeFile("compose.yaml", current).remove_placeholder("search") == text


def test_undo_keeps_added_block_if_user_extended_it() -> None:
    model = {"services": {"search": {"environment": {"a.b": "c"}}}}
    edits = change_environment(Sources(model, (ComposeFile("compose.yaml", _SHARED),), {}), "search", {}).edits
    text = edits[-1].after.replace("a.b: null\n", "a.b: null\n      MINE: x\n")
    for edit in reversed(edits):
        text = edit.undo(text)
    assert ComposeFile("compose.yaml", text).resolve("services", "search", "environment") == {"MINE": "x"}


def test_settings_are_decoded_from_both_variable_formats() -> None:
    variables = {"ES_SETTING_CLUSTER_INITIAL__MASTER__NODES": "one", "node.name": "two", "ES_JAVA_OPTS": "-Xmx1g"}
    assert list_settings(variables) == {"cluster.initial_master_nodes": "one", "node.name": "two"}


def test_parse_error_does_not_leak_file_content(wording) -> None:
    with pytest.raises(DriverError) as raised:
        ComposeFile("compose.yaml", "a: b\n\tPASSWORD: hidden-horse\n")
    assert raised.value.message == wording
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
def test_new_image_tag_pins_exact_version(old: str, new: str) -> None:
    assert plan_upgrade(f"services:\n  search:\n    image: {old}\n", image=old).new_image == new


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
def test_dashboards_readiness_is_derived_from_status_response(status: int, body: bytes, *, ready: bool) -> None:
    assert is_ready_response(status, body) is ready


class FlakyDocker:
    """A fake Docker client whose first command fails after partial output."""

    host = SimpleNamespace(name="host-1")

    def __init__(self) -> None:
        self.results = [CompletedCommand(1, b"services:\n", "cat: read error: Input/output error")]

    async def run_unchecked(self, argv):
        return self.results.pop() if self.results else CompletedCommand(0, b"services:\n  search: {}\n", "")

    async def run(self, *argv, action):
        return (await self.run_unchecked(argv)).stdout


async def test_partial_output_of_failed_read_is_rejected():
    with pytest.raises(DriverError, match="Input/output error"):
        await ProjectFiles(FlakyDocker(), "helper").read(File("/srv/shop/compose.yaml"))
