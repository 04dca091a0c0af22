"""Tests that the merge of log4j2.properties keeps the operator's changes, and leaves no component incomplete."""

from shardlift.hosts.configuration.jvm_options import merge_defaults

JSON = """\
appender.json.type = RollingFile
appender.json.name = json
appender.json.strategy.max = 4
"""
OLD_LAYOUT = "appender.json.layout.type = ESJsonLayout\nappender.json.layout.type_name = slow\n"
NEW_LAYOUT = "appender.json.layout.type = ECSJsonLayout\nappender.json.layout.dataset = slow\n"
TEXT = """\
appender.text.type = RollingFile
appender.text.name = text
appender.text.fileName = /logs/\\
  slow.log
"""
LOGGER = "logger.slow.name = index.search.slowlog\n"
TO_JSON = "logger.slow.appenderRef.json.ref = json\n"
TO_TEXT = "logger.slow.appenderRef.text.ref = text\n"
# As from Elasticsearch 7 to 8, the layout changes, and the text appender is removed.
OLD = JSON + OLD_LAYOUT + TEXT + LOGGER + TO_JSON + TO_TEXT
NEW = JSON + NEW_LAYOUT + LOGGER + TO_JSON


def merge(own, old=OLD, new=NEW):
    own, old, new = (text.encode("latin-1") for text in (own, old, new))
    return merge_defaults("log4j2.properties", own, new, 21, old).content.decode("latin-1")


def test_comments_and_independent_changes_are_kept():
    merged = merge("a = 1\n# für uns\nb = 2\n", "a = 1\nb = 1\nc = 1\n", "a = 1\nb = 1\nd = 1\n")
    assert merged == "a = 1\nd = 1\n# für uns\nb = 2\n"


def test_edited_appender_gets_its_new_layout():
    merged = merge(OLD.replace("max = 4", "max = 9"))
    assert sorted(merged.splitlines()) == sorted(NEW.replace("max = 4", "max = 9").splitlines())


def test_edited_appender_that_vendor_has_removed_stays_whole_and_in_use():
    own = OLD.replace("slow.log", "mine.log")
    assert merge(own) == own.replace(OLD_LAYOUT, NEW_LAYOUT)


def test_removed_appender_stays_if_operator_refers_to_it():
    own = OLD + "logger.mine.name = mine\nlogger.mine.appenderRef.a.ref = text\n"
    assert merge(own) == own.replace(OLD_LAYOUT, NEW_LAYOUT)


def test_edited_layout_keeps_its_type():
    layout = OLD_LAYOUT.replace("slow", "mine")
    assert merge(OLD.replace(OLD_LAYOUT, layout)) == NEW.replace(NEW_LAYOUT, layout)


def test_deleted_appender_gets_no_new_properties_or_references():
    new = NEW + "rootLogger.appenderRef.json.ref = json\n"
    assert merge(LOGGER, new=new) == LOGGER


def test_appender_of_different_type_gets_new_layout_but_no_new_policy():
    own, new = OLD.replace("RollingFile", "File", 1), NEW + "appender.json.policies.type = Policies\n"
    assert merge(own, new=new) == NEW.replace("RollingFile", "File")


def test_line_endings_and_spacing_are_not_changes():
    assert merge(OLD.replace(" = ", "=").replace("\n", "\r\n")) == NEW


def test_second_merge_changes_nothing():
    merged = merge(OLD.replace("slow.log", "mine.log"))
    assert merge(merged) == merged
