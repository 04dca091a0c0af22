"""The discovery check reads a container's environment and its configuration files."""

from tests.support.compose.examples import THREE, start_three_nodes
from tests.support.compose.projects import NAME

_RULE = "node_finds_cluster"
_CHECK = ("restart", NAME, "--check")


def test_edited_file_counts_only_where_environment_does_not_override_it(project):
    start_three_nodes(project, fake=True)
    project.adopt()

    def append(line):
        project.run_compose("exec", "-T", THREE[0], "sh", "-c", f"echo '{line}' >>config/opensearch.yml")

    append("discovery.seed_hosts: []")
    assert project.list_findings(*_CHECK, rule=_RULE) == []
    append("discovery.type: single-node")
    (finding,) = project.list_findings(*_CHECK, rule=_RULE, code=3)
    assert (finding.subject, finding.severity) == (THREE[0], "block")
