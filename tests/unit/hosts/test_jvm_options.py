"""Tests for merging a customized `jvm.options` with the new defaults, dropping only options that Java rejects."""

from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from shardlift.hosts.configuration.change import ConfigChange
from shardlift.hosts.configuration.jvm_options import translate_jvm_options
from shardlift.model import EngineKind, Version
from shardlift.releases.engine_release import EngineRelease

DEFAULTS = Path(__file__).parents[2] / "data" / "config"
OLD, NEW = ((DEFAULTS / f"opensearch-{version}" / "jvm.options").read_text("utf-8") for version in ("2.19.4", "3.4.0"))
OS_2 = EngineRelease(EngineKind.OPENSEARCH, Version.parse("2.19.4"))
ES_7 = EngineRelease(EngineKind.ELASTICSEARCH, Version.parse("7.17.29"))

ANALYZER = """
## OpenSearch Performance Analyzer
-Dclk.tck=100
-Djdk.attach.allowAttachSelf=true
-Djava.security.policy=file:///etc/opensearch/opensearch-performance-analyzer/opensearch_security.policy
--add-opens=jdk.attach/sun.tools.attach=ALL-UNNAMED
"""


def translate_options(custom: str, old: str | EngineRelease = OS_2, new: str = NEW, java: int = 21) -> ConfigChange:
    return translate_jvm_options(custom.encode(), new.encode(), java, old.encode() if isinstance(old, str) else old)


def get_lines(change: ConfigChange) -> list[str]:
    return change.content.decode().splitlines()


@pytest.mark.parametrize("old", [OLD, OS_2])
def test_unmodified_file_is_replaced_by_new_defaults(old: str | EngineRelease) -> None:
    """OpenSearch 3 does not start with version 2's `jvm.options`, which lacks the Java agent."""
    assert "-javaagent:" not in OLD
    change = translate_options(OLD, old)
    assert change.content.decode() == NEW
    assert change.notes == ()
    assert "+21-:-javaagent:agent/opensearch-agent.jar" in change.diff


def test_lines_added_by_package_are_kept() -> None:
    packaged = OLD.replace("logs/", "/var/log/opensearch/").replace("Path=data", "Path=/var/lib/opensearch")
    change = translate_options(packaged + ANALYZER)
    assert change.content.decode() == NEW + ANALYZER
    assert change.notes == ()


@pytest.mark.parametrize("old", [OLD, OS_2])
def test_custom_lines_keep_their_position(old: str | EngineRelease) -> None:
    def customize_options(text: str) -> str:
        text = text.replace("-Xms1g\n-Xmx1g", "# half of the memory\n-Xms31g\n-Xmx31g")
        text = text.replace("11-:-XX:+UseG1GC", "-XX:+UseZGC").replace("-XX:HeapDumpPath=data\n", "")
        return text + "-Djavax.net.ssl.trustStorePassword=abc\n-Dhttps.proxyHost=proxy\n"

    change = translate_options(customize_options(OLD), old)
    assert change.content.decode() == customize_options(NEW)
    assert change.notes == ()
    assert "abc" not in change.diff


@pytest.mark.parametrize(
    "heap", ["-XX:MaxRAMPercentage=50", "-XX:MaxHeapSize=4g", "-XX:InitialHeapSize=4g", "-Xmx4g", "8-:-Xmx4g"]
)
@pytest.mark.parametrize("replaces", [True, False])
def test_heap_size_is_preserved_in_any_notation(heap: str, replaces: bool) -> None:
    """The default -Xms and -Xmx options must be dropped, because they would override a percentage."""
    custom = OLD.replace("-Xms1g\n-Xmx1g\n", f"{heap}\n" if replaces else "") + ("" if replaces else f"{heap}\n")
    change = translate_options(custom)
    assert get_lines(change).count(heap) == 1
    assert not {"-Xms1g", "-Xmx1g"} & set(get_lines(change))


def test_default_heap_options_are_not_restored_if_removed() -> None:
    """Operators move the heap size to jvm.options.d, where a percentage would be overridden by a default -Xmx."""
    assert not {"-Xms1g", "-Xmx1g"} & set(get_lines(translate_options(OLD.replace("-Xms1g\n-Xmx1g\n", ""))))


def test_old_default_heap_is_kept_if_new_default_differs() -> None:
    change = translate_options("-Xms1g\n-Xmx1g\n14-:-XX:+UseG1GC\n", ES_7, "-XX:+UseG1GC\n")
    assert set(get_lines(change)) == {"-Xms1g", "-Xmx1g", "-XX:+UseG1GC"}


def test_max_ram_fraction_becomes_percentage_on_newer_java() -> None:
    custom = OLD.replace("-Xms1g\n-Xmx1g", "-XX:MaxRAMFraction=2")
    assert "-XX:MaxRAMFraction=2" in get_lines(translate_options(custom, java=21))
    change = translate_options(custom, java=25)
    assert "-XX:MaxRAMPercentage=50.0" in get_lines(change)
    assert len(change.notes) == 1


def test_non_utf8_comments_are_preserved() -> None:
    comment = "# Speicher für Köln …\n".encode("cp1252")
    change = translate_jvm_options(OLD.encode() + comment, NEW.encode(), 21, OS_2)
    assert change.content == NEW.encode() + comment
    assert change.diff.encode()  # the diff is printable


def test_crlf_line_endings_do_not_duplicate_options() -> None:
    change = translate_options((OLD + "-Dmine=1\n").replace("\n", "\r\n"))
    options = [line.strip() for line in get_lines(change) if line.strip() and not line.startswith("#")]
    assert len(options) == len(set(options))
    assert "-Dmine=1" in options


@pytest.mark.parametrize(
    ("own", "old", "new", "expected"),
    [
        ("-Xms1g\n", "-Xms1g\n", "-XX:+A\n", {"-XX:+A", "-Xms1g"}),
        ("-XX:+A\n", "-Xms1g\n-XX:+A\n", "-Xms1g\n-XX:+A\n", {"-XX:+A"}),
        ("-Da=2\n", "", "-Db=1\n-Da=1\n", {"-Da=2", "-Db=1"}),
        ("-XX:-A\n", "-XX:+A\n", "9-:-XX:+A\n", {"-XX:-A"}),
        ("14-:-XX:+UseZGC\n", "14-:-XX:+UseG1GC\n", "-XX:+UseG1GC\n", {"14-:-XX:+UseZGC"}),
        ("8-13:-XX:+UseParallelGC\n", "", "-XX:+UseG1GC\n", {"8-13:-XX:+UseParallelGC", "-XX:+UseG1GC"}),
        ("-Xlog:gc*:file=/a\n", "9-:-Xlog:gc*:file=b\n", "-Xlog:gc*:file=c\n", {"-Xlog:gc*:file=/a"}),
        ("-Da=1\n", "-Da=1\n9-:-Xlog:gc*:file=b\n", "-Da=1\n-Xlog:gc*:file=c\n", {"-Da=1"}),
        ("-XX:CompileCommand=x\n", "", "-XX:CompileCommand=y\n", {"-XX:CompileCommand=x", "-XX:CompileCommand=y"}),
    ],
)
def test_customized_option_overrides_new_default(own: str, old: str, new: str, expected: set[str]) -> None:
    assert set(get_lines(translate_options(own, old, new))) == expected


@pytest.mark.parametrize(
    ("option", "java", "refused"),
    [
        ("-XX:+UseConcMarkSweepGC", 17, True),
        ("8-:-XX:CMSInitiatingOccupancyFraction=80", 21, True),
        ("8-13:-XX:CMSInitiatingOccupancyFraction=80", 21, False),
        ("-XX:-UseBiasedLocking", 17, False),
        ("-XX:-UseBiasedLocking", 21, True),
        ("-Djava.security.manager", 21, False),
        ("-Djava.security.manager", 25, True),
        ("-XX:+UseParallelOldGC", 25, True),
        ("-Des.search.my_setting=1", 25, False),
    ],
)
@pytest.mark.parametrize("old", [OLD, OS_2])
def test_only_options_rejected_by_new_java_are_dropped(
    option: str, java: int, refused: bool, old: str | EngineRelease
) -> None:
    """Drop a custom option, with a note, only if the target's Java version rejects it."""
    change = translate_options(f"{OLD}{option}\n", old, java=java)
    assert (option in get_lines(change)) != refused
    assert change.notes == ((f"jvm.options: remove {option} (Java {java} rejects it)",) if refused else ())


def test_unsupported_garbage_collector_falls_back_to_new_default() -> None:
    custom = "-XX:+UseConcMarkSweepGC\n-Xmx4g\n"
    assert set(get_lines(translate_options(custom, "14-:-XX:+UseG1GC\n", "-XX:+UseG1GC\n"))) == {
        "-XX:+UseG1GC",
        "-Xmx4g",
    }


def test_file_from_older_release_gains_newer_defaults() -> None:
    """A default that was introduced after the file was written must not be treated as deleted by the operator."""
    old = "-Xmx4g\n11-:-XX:+UseG1GC\n-XX:HeapDumpPath=data\n"
    merged = get_lines(translate_options(old))
    assert "20-:--add-modules=jdk.incubator.vector" in merged
    assert "-XX:+HeapDumpOnOutOfMemoryError" not in merged


def test_gc_log_path_is_updated_for_elasticsearch_9() -> None:
    """Elasticsearch 9 runs in its log directory, where the relative path `logs` does not exist."""
    log = "-Xlog:gc*,gc+age=trace,safepoint:file={}gc.log:utctime,level,pid,tags:filecount=32,filesize=64m\n"
    old = EngineRelease(EngineKind.ELASTICSEARCH, Version(8, 19, 0), secured=True)
    custom, new = f"{log.format('logs/')}-Dmine=1\n".encode(), log.format("").encode()
    merged = translate_jvm_options(custom, new, 25, old).content.decode()
    assert merged.splitlines() == [log.format("").strip(), "-Dmine=1"]


def test_option_matching_later_default_is_treated_as_custom() -> None:
    line = "-Dorg.apache.lucene.store.MMapDirectory.sharedArenaMaxPermits=1"
    assert "21-:-javaagent:agent/opensearch-agent.jar" in get_lines(translate_options(f"{OLD}{line}\n"))
    assert line in get_lines(translate_options(f"{OLD}{line}\n", new=OLD))


CUSTOM_LINES = (
    "-Dmine=1",
    "-Dmine=2",
    "-Xmx8g",
    "-XX:+UseZGC",
    "# why",
    "-Xss2m",
    "8-:-Xlog:gc*:file=/a",
    "--add-opens=a/b=c",
)


@pytest.mark.slow
@given(
    st.lists(st.tuples(st.integers(0, 200), st.sampled_from(CUSTOM_LINES)), min_size=1, max_size=6),
    st.lists(st.integers(0, 200), max_size=10),
    st.booleans(),
)
def test_custom_lines_keep_their_order(added: list[tuple[int, str]], deleted: list[int], known: bool) -> None:
    custom = OLD.splitlines()
    for at in deleted:
        del custom[at : at + 1]
    for at, line in added:
        custom.insert(at, line)
    change = translate_options("".join(f"{line}\n" for line in custom), OLD if known else OS_2)
    merged = get_lines(change)
    assert translate_options(change.content.decode(), OLD if known else OS_2).content == change.content, (
        "the translation is idempotent"
    )
    assert [line for line in merged if line in CUSTOM_LINES] == [line for line in custom if line in CUSTOM_LINES]
    assert "21-:-javaagent:agent/opensearch-agent.jar" in merged
