"""Tests that classify the recorded logs of failed starts."""

import pytest

from shardlift.diagnosis.causes import affects_every_version, classify_log_cause
from shardlift.diagnosis.evidence import NodeEvidence, RecoveryTraces
from shardlift.engine_logs.failure_cause import find_cause
from tests.support.engine.start_logs import RECORDINGS, load_start_log

# The kind of each cause, and whether the previous version would fail for it too.
CAUSES = {
    "elasticsearch-gc-log": ("permissions", True),
    "elasticsearch-metaspace": ("unrecognized", False),
    "elasticsearch-missing-tmp": ("host_resource", True),
    "elasticsearch-no-data-role": ("missing_role", True),
    "elasticsearch-no-roles": ("missing_role", True),
    "opensearch-3-expired-certificate": ("expired_certificate", True),
    "opensearch-expired-certificate": ("expired_certificate", True),
    "opensearch-gc-log": ("permissions", True),
    "opensearch-gc-log-directory": ("host_resource", True),
    "opensearch-jna": ("host_resource", True),
    "opensearch-jna-and-setting": ("rejected_setting", False),
    "opensearch-missing-tmp": ("host_resource", True),
    "opensearch-no-data-role": ("missing_role", True),
    "opensearch-no-roles": ("missing_role", True),
    "opensearch-read-only-tmp": ("permissions", True),
    "opensearch-same-ports": ("host_resource", True),
    "opensearch-secured-bootstrap": ("host_resource", True),
    "opensearch-secured-healthy": None,
    "opensearch-systemd-jna": ("host_resource", True),
}


def classify(error):
    node = NodeEvidence("h1", "node", log_cause=error)
    cause = classify_log_cause(node)
    return cause and (cause.kind, affects_every_version(node, cause))


@pytest.mark.parametrize("case", sorted(path.name.removesuffix(".json.gz") for path in RECORDINGS.iterdir()))
def test_recorded_log_is_classified(case):
    assert classify(find_cause(load_start_log(case))) == CAUSES[case]


def test_relative_log_file_depends_on_version():
    error = find_cause(load_start_log("elasticsearch-gc-log"))
    assert classify(error.replace("/srv/", "logs/")) == ("jvm_options", False)


def test_symptom_of_earlier_error_is_not_classified():
    symptom = find_cause(load_start_log("opensearch-secured-bootstrap"))
    assert classify(f"java.lang.UnsatisfiedLinkError: GLIBC_2.14; followed by: {symptom}") == ("unrecognized", False)


@pytest.mark.parametrize(
    ("file", "backup_at_s", "is_corrected"),
    [("opensearch.keystore", 20, True), ("opensearch.keystore", 5, False), ("opensearch.keystore.tmp", 20, False)],
)
def test_readable_file_is_no_longer_cause_after_steps_have_run(file, backup_at_s, is_corrected):
    error = f"java.nio.file.AccessDeniedException: /etc/opensearch/{file}"
    traces = RecoveryTraces(backups={"20270102-120000": {"config.tar": backup_at_s}})
    node = NodeEvidence("h1", "node", log_cause=error, started_at_s=10, is_config_known=True, traces=traces)
    assert (classify_log_cause(node) is None) == is_corrected


def test_keystore_that_package_could_not_upgrade_affects_only_new_version():
    """Elasticsearch 8.19.0 has logged this for a keystore of 7.17.29 with a password."""
    error = (
        "ERROR: unable to create temporary keystore at [/etc/elasticsearch/elasticsearch.keystore.tmp], write "
        "permissions required for [/etc/elasticsearch] or run [elasticsearch-keystore upgrade], with exit code 78"
    )
    assert classify(error) == ("permissions", False)
