"""Tests for the files that a shard needs on its host."""

import pytest

from shardlift.model import Severity
from shardlift.model.analysis_files import list_analysis_files
from shardlift.planning.rules.registry import check_plan
from tests.support.clusters.observations import NAMES, make_observed_index, make_rule_input

WORDS = {"index.analysis.filter.own.stopwords_path": "stop.txt"}


@pytest.mark.parametrize(
    ("settings", "paths"),
    [
        ({"synonyms_path": "analysis/synonyms.txt"}, ["analysis/synonyms.txt"]),
        ({"some_new_path": "/srv/words"}, ["/srv/words"]),
        ({"user_dictionary": "userdict_ja.txt"}, ["userdict_ja.txt"]),
        ({"rule_files": "Latn:a.rbbi, Cyrl:b.rbbi"}, ["a.rbbi", "b.rbbi"]),
        ({"type": "hunspell", "locale": "en_US"}, ["hunspell/en_US"]),
        ({"type": "stemmer", "language": "english"}, []),
        ({"synonyms_path": "https://words.example/synonyms"}, []),
        ({"synonyms_path": "two\nlines"}, []),
    ],
)
def test_files_are_found_by_the_names_of_their_settings(settings, paths):
    assert list_analysis_files({f"index.analysis.filter.own.{key}": value for key, value in settings.items()}) == paths


@pytest.mark.parametrize(
    ("node", "more", "severity"),
    [(NAMES[0], {}, Severity.BLOCK), (NAMES[2], {}, Severity.WARN), (NAMES[0], {"runs_script": True}, Severity.WARN)],
    ids=["has a shard", "could receive a shard", "script could add the file"],
)
def test_missing_file_is_named_with_its_index_and_host(node, more, severity):
    indices = (make_observed_index(settings=WORDS),)
    findings = check_plan(make_rule_input(indices=indices, missing_files={node: ("stop.txt",)}, **more))
    found = [(item.severity, item.subject, item.evidence) for item in findings if item.rule == "index_files_present"]
    assert found == [(severity, node, "stop.txt is read by books")]
