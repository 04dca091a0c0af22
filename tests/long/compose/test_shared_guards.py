"""Tests that Compose projects get the same safety checks as nodes managed by systemd."""

from tests.support.compose.examples import FAKE_NEW, NEW, start_opensearch, write_fake_node
from tests.support.compose.projects import NAME, SampleProject
from tests.support.engine.secured import UPGRADE_ACCOUNT

_CHECK = ("check", NAME, "--to", FAKE_NEW, "--downtime")
_CACHE = "node.search.cache.size"
# The entrypoint's shell runs this first. It exits with an error, because the check shows sandbox output only on
# failure.
_REPORT_CACHE = f'test "$HOSTNAME" != sandbox || {{ echo "ERROR: cache size [$(printenv {_CACHE})]"; exit 1; }}\n'


def start_with_variables(project: SampleProject, *lines: str) -> None:
    project.replace("    environment:\n", "    environment:\n" + "".join(f"      {line}\n" for line in lines))
    project.start_services()
    project.adopt()


def test_remote_store_makes_rollback_unavailable(project: SampleProject) -> None:
    write_fake_node(project)
    start_with_variables(project, "node.attr.remote_store.segment.repository: remote")
    project.request("PUT", "/books", {"settings": {"number_of_replicas": 0}}).raise_for_status()
    findings = project.list_findings(*_CHECK, rule="way_back_exists", code=3)
    assert any("remote_store.segment.repository" in finding.evidence for finding in findings)


def test_rehearsal_uses_small_snapshot_cache(project: SampleProject) -> None:
    write_fake_node(project)
    project.write({"audit/report": _REPORT_CACHE})
    start_with_variables(project, f"{_CACHE}: 2tb", "BASH_ENV: /audit/report")
    assert "cache size [1gb]" in project.run(*_CHECK, "--rehearse", code=3)


def test_missing_word_list_blocks_the_upgrade(project: SampleProject) -> None:
    start_opensearch(project, "data")
    project.run_compose("exec", "-T", "search", "touch", "config/kept.txt", "config/lost.txt")
    filters = {name: {"type": "stop", "stopwords_path": f"{name}.txt"} for name in ("kept", "lost")}
    settings = {"number_of_replicas": 0, "analysis": {"filter": filters}}
    project.request("PUT", "/words", {"settings": settings}).raise_for_status()
    project.run_compose("exec", "-T", "search", "rm", "config/lost.txt")
    project.adopt("--user", UPGRADE_ACCOUNT[0])
    findings = project.list_findings("check", NAME, "--to", NEW, "--downtime", rule="index_files_present", code=3)
    assert [finding.evidence for finding in findings] == ["lost.txt is read by words"]
