"""Tests for merging a customized `jvm.options` with the new defaults, dropping only options that Java rejects."""

from __future__ import annotations

from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from shardlift.hosts.configuration.change import Change
from shardlift.hosts.configuration.jvm_options import merge_lines, translate_jvm_options
from shardlift.hosts.configuration.translate import Release
from shardlift.model import EngineKind, Version

DEFAULTS = Path(__file__).parents[2] / "data" / "config"
OLD, NEW = ((DEFAULTS / f"opensearch-{version}" / "jvm.options").read_text("utf-8") for version in ("2.19.4", "3.4.0"))
OS_2 = Release(EngineKind.OPENSEARCH, Version.parse("2.19.4"))
ES_7 = Release(EngineKind.ELASTICSEARCH, Version.parse("7.17.29"))

ANALYZER = """
## OpenSearch Performance Analyzer
-Dclk.tck=100
-Djdk.attach.allowAttachSelf=true
-Djava.security.policy=file:///etc/opensearch/opensearch-performance-analyzer/opensearch_security.policy
--add-opens=jdk.attach/sun.tools.attach=ALL-UNNAMED
"""


def jvm(own: str, old: str | Release = OS_2, new: str = NEW, java: int = 21) -> Change:
    return translate_jvm_options(own.encode(), new.encode(), java, old.encode() if isinstance(old, str) else old)


def lines(change: Change) -> list[str]:
    return change.content.decode().splitlines()


@pytest.mark.parametrize("old", [OLD, OS_2])
def test_the_new_release_brings_its_own_defaults(old: str | Release) -> None:
    """OpenSearch 3 does not start with version 2's `jvm.options`, which lacks the Java agent (trap 3)."""
    assert "-javaagent:" not in OLD
    change = jvm(OLD, old)
    assert change.content.decode() == NEW
    assert change.notes == ()
    assert "+21-:-javaagent:agent/opensearch-agent.jar" in change.diff


def test_the_lines_that_the_package_itself_has_added_stay() -> None:
    packaged = OLD.replace("logs/", "/var/log/opensearch/").replace("Path=data", "Path=/var/lib/opensearch")
    change = jvm(packaged + ANALYZER)
    assert change.content.decode() == NEW + ANALYZER
    assert change.notes == ()


@pytest.mark.parametrize("old", [OLD, OS_2])
def test_the_lines_of_people_stay_where_they_were(old: str | Release) -> None:
    def edited(text: str) -> str:
        text = text.replace("-Xms1g\n-Xmx1g", "# half of the memory\n-Xms31g\n-Xmx31g")
        text = text.replace("11-:-XX:+UseG1GC", "-XX:+UseZGC").replace("-XX:HeapDumpPath=data\n", "")
        return text + "-Djavax.net.ssl.trustStorePassword=abc\n-Dhttps.proxyHost=proxy\n"

    change = jvm(edited(OLD), old)
    assert change.content.decode() == edited(NEW)
    assert change.notes == ()
    assert "abc" not in change.diff


@pytest.mark.parametrize(
    "heap", ["-XX:MaxRAMPercentage=50", "-XX:MaxHeapSize=4g", "-XX:InitialHeapSize=4g", "-Xmx4g", "8-:-Xmx4g"]
)
@pytest.mark.parametrize("replaces", [True, False])
def test_the_heap_stays_however_it_is_written(heap: str, replaces: bool) -> None:
    """The default -Xms and -Xmx options must be dropped, because they would override a percentage."""
    own = OLD.replace("-Xms1g\n-Xmx1g\n", f"{heap}\n" if replaces else "") + ("" if replaces else f"{heap}\n")
    change = jvm(own)
    assert lines(change).count(heap) == 1
    assert not {"-Xms1g", "-Xmx1g"} & set(lines(change))


def test_a_heap_in_another_file_stays_the_only_one() -> None:
    """Operators move the heap size to jvm.options.d, where a percentage would be overridden by a default -Xmx."""
    assert not {"-Xms1g", "-Xmx1g"} & set(lines(jvm(OLD.replace("-Xms1g\n-Xmx1g\n", ""))))


def test_a_default_heap_stays_if_the_new_release_would_choose_another() -> None:
    change = jvm("-Xms1g\n-Xmx1g\n14-:-XX:+UseG1GC\n", ES_7, "-XX:+UseG1GC\n")
    assert set(lines(change)) == {"-Xms1g", "-Xmx1g", "-XX:+UseG1GC"}


def test_a_fraction_of_the_memory_becomes_a_percentage_if_java_refuses_it() -> None:
    own = OLD.replace("-Xms1g\n-Xmx1g", "-XX:MaxRAMFraction=2")
    assert "-XX:MaxRAMFraction=2" in lines(jvm(own, java=21))
    change = jvm(own, java=25)
    assert "-XX:MaxRAMPercentage=50.0" in lines(change)
    assert len(change.notes) == 1


def test_comments_in_any_encoding_stay_byte_for_byte() -> None:
    comment = "# Speicher für Köln …\n".encode("cp1252")
    change = translate_jvm_options(OLD.encode() + comment, NEW.encode(), 21, OS_2)
    assert change.content == NEW.encode() + comment
    assert change.diff.encode()  # the diff is printable


def test_a_file_from_windows_has_no_option_twice() -> None:
    change = jvm((OLD + "-Dmine=1\n").replace("\n", "\r\n"))
    options = [line.strip() for line in lines(change) if line.strip() and not line.startswith("#")]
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
def test_a_changed_option_replaces_that_of_the_new_release(own: str, old: str, new: str, expected: set[str]) -> None:
    assert set(lines(jvm(own, old, new))) == expected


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
def test_only_options_that_the_new_java_refuses_stay_out(
    option: str, java: int, refused: bool, old: str | Release
) -> None:
    """Drop a custom option, with a note, only if the target's Java version rejects it (trap 16)."""
    change = jvm(f"{OLD}{option}\n", old, java=java)
    assert (option in lines(change)) != refused
    assert change.notes == ((f"Shardlift omits {option}, which Java {java} rejects",) if refused else ())


def test_without_the_refused_collector_the_new_default_comes_back() -> None:
    own = "-XX:+UseConcMarkSweepGC\n-Xmx4g\n"
    assert set(lines(jvm(own, "14-:-XX:+UseG1GC\n", "-XX:+UseG1GC\n"))) == {"-XX:+UseG1GC", "-Xmx4g"}


def test_a_file_kept_from_an_older_release_gets_what_is_new_since() -> None:
    """A default that was introduced after the file was written must not be treated as deleted by the operator."""
    old = "-Xmx4g\n11-:-XX:+UseG1GC\n-XX:HeapDumpPath=data\n"
    merged = lines(jvm(old))
    assert "20-:--add-modules=jdk.incubator.vector" in merged
    assert "-XX:+HeapDumpOnOutOfMemoryError" not in merged


def test_an_old_log_of_the_collector_does_not_stop_elasticsearch_9() -> None:
    """Elasticsearch 9 runs in its log directory, where the relative path `logs` does not exist."""
    log = "-Xlog:gc*,gc+age=trace,safepoint:file={}gc.log:utctime,level,pid,tags:filecount=32,filesize=64m\n"
    old = Release(EngineKind.ELASTICSEARCH, Version(8, 19, 0), secured=True)
    own, new = f"{log.format('logs/')}-Dmine=1\n".encode(), log.format("").encode()
    merged = translate_jvm_options(own, new, 25, old).content.decode()
    assert merged.splitlines() == [log.format("").strip(), "-Dmine=1"]


def test_a_default_of_a_later_release_is_a_line_of_these_people() -> None:
    line = "-Dorg.apache.lucene.store.MMapDirectory.sharedArenaMaxPermits=1"
    assert "21-:-javaagent:agent/opensearch-agent.jar" in lines(jvm(f"{OLD}{line}\n"))
    assert line in lines(jvm(f"{OLD}{line}\n", new=OLD))


def test_files_of_independent_lines_keep_the_changes_of_people() -> None:
    merged = merge_lines(
        "a = 1\n# für uns\nb = 2\n".encode("latin-1"), b"a = 1\nb = 1\nc = 1\n", b"a = 1\nb = 1\nd = 1\n"
    )
    assert merged == "a = 1\nd = 1\n# für uns\nb = 2\n".encode("latin-1")


OWN = ("-Dmine=1", "-Dmine=2", "-Xmx8g", "-XX:+UseZGC", "# why", "-Xss2m", "8-:-Xlog:gc*:file=/a", "--add-opens=a/b=c")


@given(
    st.lists(st.tuples(st.integers(0, 200), st.sampled_from(OWN)), min_size=1, max_size=6),
    st.lists(st.integers(0, 200), max_size=10),
    st.booleans(),
)
def test_lines_of_people_stay_in_their_order_wherever_they_are(
    added: list[tuple[int, str]], deleted: list[int], known: bool
) -> None:
    own = OLD.splitlines()
    for at in deleted:
        del own[at : at + 1]
    for at, line in added:
        own.insert(at, line)
    change = jvm("".join(f"{line}\n" for line in own), OLD if known else OS_2)
    merged = lines(change)
    assert jvm(change.content.decode(), OLD if known else OS_2).content == change.content, "it may run again"
    assert [line for line in merged if line in OWN] == [line for line in own if line in OWN]
    assert "21-:-javaagent:agent/opensearch-agent.jar" in merged
