"""Tests for the CLI's stdout, stderr and exit codes, using a simulated cluster."""

import io
import os
import pty
import re
import stat

import pytest

from shardlift.cli.connection.client import get_request_timeout_s
from tests.support.clusters.samples import FailingApplication

TO = ("--to", "opensearch:3.4.0")
CREATE = ("cluster", "create", "books", "--image", "opensearch:2.19.4", "--driver", "sim")


def test_version_option_prints_version(shardlift):
    code, out, _ = shardlift("--version")
    assert code == 0
    assert out.startswith("shardlift 0.")


@pytest.mark.slow
def test_cluster_create_assigns_roles_and_zones(shardlift):
    code, out, err = shardlift(
        *(
            "cluster",
            "create",
            "books",
            "--image",
            "opensearch:3.4.0",
            "--roles",
            "data=4, Master=3",
            "--zones",
            "a, b",
        ),
        *("--strategy", "In-Place", "--driver", "sim", "--speed", "5000", "--json"),
    )
    assert code == 0, err
    assert [(node["type"], node["zone"]) for node in out["nodes"]] == [
        *[("ess", "a"), ("ess", "b"), ("ess", "a"), ("ess", "b")],
        *[("ess-master", "a"), ("ess-master", "b"), ("ess-master", "a")],
    ]
    assert out["strategy"] == "in_place"
    assert {"cluster_id", "project_id", "name", "status", "nodes"} <= out.keys()
    assert {"id", "name", "url", "zone", "roles", "version", "pid"} <= out["nodes"][0].keys()
    assert out["nodes"][0]["pid"] > 0
    assert re.search(r" 7 .*opensearch:3\.4\.0", err)


@pytest.mark.slow
def test_first_cluster_creates_default_project(books, fast_home):
    code, out, _ = books("credentials", "--json")
    assert code == 0
    assert out["project_id"] == books("cluster", "show", "books", "--json")[1]["project_id"]
    assert stat.S_IMODE((fast_home / "credentials.toml").stat().st_mode) == 0o600


def test_missing_credentials_error_has_remedy(shardlift):
    code, out, err = shardlift("credentials", "--json")
    assert code == 4
    assert out["error"] == "not_found"
    assert "`shardlift serve`" in out["remedy"]
    assert out["remedy"] in err


def test_corrupt_credentials_error_includes_file_path(shardlift, fast_home):
    (fast_home / "credentials.toml").write_text("[default\n")
    code, _, err = shardlift("credentials")
    assert code == 2
    assert str(fast_home / "credentials.toml") in err


@pytest.mark.slow
def test_project_option_is_required_with_several_projects_and_no_profile(shardlift, fast_home):
    shardlift("project", "create", "one")
    _, two, _ = shardlift("project", "create", "two", "--json")
    (fast_home / "credentials.toml").unlink()
    code, _, err = shardlift(*CREATE)
    assert code == 2
    assert "one, two" in err
    code, created, _ = shardlift(*CREATE, "--project", "two", "--json")
    assert (code, created["project_id"]) == (0, two["project_id"])


def test_credentials_are_saved_only_for_first_project(shardlift, fast_home, wording):
    _, first, _ = shardlift("project", "create", "one", "--json")
    _, _, err = shardlift("project", "create", "two")
    assert err == wording
    assert first["sk"] in (fast_home / "credentials.toml").read_text()
    _, out, _ = shardlift("project", "list", "--json")
    assert [project["name"] for project in out["projects"]] == ["one", "two"]


def test_invalid_roles_are_rejected(shardlift):
    for roles in ("data", "data=x", "kings=3", "data=1,data=2", "", "data=-1"):
        code, _, err = shardlift("cluster", "create", "b", "--image", "opensearch:3.4.0", "--roles", roles)
        assert code == 2
        assert f"--roles: {roles}".rstrip() in err
        assert "remedy: " in err


@pytest.mark.slow
def test_errors_set_exit_code_and_print_one_json_document(books):
    for code, *arguments in (
        (4, "cluster", "show", "nothing"),
        (4, "upgrade", "nothing", *TO),
        (4, "upgrade", "books", "--to", "opensearch:9.9.9"),
        (4, "task", "show", "nothing"),
        (4, "task", "watch", "nothing"),
        (4, "task", "list", "nothing"),
        (4, "cluster", "list", "--project", "none"),
        (2, "upgrade", "books"),
        (2, "upgrade", "books", *TO, "--strategy", "hope"),
        (2, "upgrade", "books", *TO, "--batch-size", "0"),
        (2, "task", "list", "books", "--limit", "0"),
        (2, "cluster", "create", "books"),
        (2, "nonsense"),
        (2, "serve", "--port", "70000"),
        (4, "image", "pull", "opensearch:0.0.1"),
        (2, "image", "add", "/nowhere.zip"),
    ):
        got, document, err = books(*arguments, "--json")
        assert (got, arguments) == (code, arguments)
        assert document["message"]
        assert err.splitlines()[-1].startswith("remedy: ") or "error: " in err


@pytest.mark.parametrize(("typed", "left"), [("books", 0), ("yes", 1), ("", 1)])
def test_interactive_delete_requires_typing_cluster_name(books, monkeypatch, typed, left, wording):
    main, terminal = pty.openpty()
    with os.fdopen(main, "w") as keyboard, os.fdopen(terminal) as stdin, monkeypatch.context() as patch:
        patch.setattr("sys.stdin", stdin)
        patch.setattr("sys.stderr.isatty", lambda: True)
        keyboard.write(f"{typed}\n")
        keyboard.flush()
        code, _, err = books("cluster", "delete", "books")
    assert (code, books("cluster", "list", "--json")[1]["total"]) == (2 if left else 0, left)
    prompt = err.partition(":")[0]
    assert prompt == wording


def test_check_exits_with_code_3_on_blocking_finding(books, wording):
    code, out, _ = books("check", "books", *TO, "--json")
    assert (code, out["ok"], len(out["plan"]["batches"])) == (0, True, 3)
    code, out, _ = books("check", "books", *TO, "--backup-check", "--json")
    assert (code, out["ok"], out["findings"][0]["rule"]) == (3, False, "indices_backed_up")
    code, text, _ = books("check", "books", "--to", " OpenSearch 3.4.0", "--backup-check")
    assert (code, text.splitlines()[0]) == (3, wording)


def test_check_writes_html_report_for_registered_cluster(books, tmp_path, wording):
    page = tmp_path / "report.html"
    assert books("check", "books", *TO, "--report", str(page))[0] == 0
    text = page.read_text()
    assert re.findall("<h1>(.*)</h1>", text) == wording
    assert "<dt>Version</dt><dd>OpenSearch 2.19.4</dd>" in text
    assert text.count("<td>books-ess-esn-") == 3, "the plan has all nodes"
    assert books("check", "books", *TO, "--backup-check", "--report", str(page))[0] == 3
    assert re.findall("<h1>(.*)</h1>", page.read_text()) == wording


@pytest.mark.parametrize("words", [("restart",), ("migrate", "--from", "zone-a", "--to", "b")])
def test_type_option_accepts_role_names(books, words):
    code, report, _ = books(*words, "books", "--type", "Data", "--check", "--json")
    assert (code, len(report["forecast"]["nodes"])) == (0, 3)
    code, _, err = books(*words, "books", "--type", "dta", "--check")
    assert code == 2
    assert "dta" in err
    assert "ess-master" in err, "the error lists the valid choices"


def test_refused_upgrade_reports_rule_evidence_and_remedy(books, wording):
    code, out, err = books("upgrade", "books", *TO, "--backup-check", "--json")
    assert code == 3
    assert (out["findings"][0]["rule"], out["findings"][0]["evidence"]) == ("indices_backed_up", wording)
    assert err.count("indices_backed_up") == 1
    assert err.count("\n      shardlift snapshot create books\n") == 1
    assert books("task", "list", "books", "--json")[1]["total"] == 0


@pytest.mark.slow
def test_interrupted_task_is_controllable_and_locks_cluster(books, wording):
    arguments = ("upgrade", "books", *TO, "--strategy", "in_place", "--batch-size", "2")
    code, task, err = books(*arguments, "--json", submit_only=True)
    assert code == 0
    expected = {"task_id", "status", "nodes_total", "nodes_completed", "bytes_moved", "eta_s", "blocked_by", "steps"}
    assert expected <= task.keys()
    assert {"node", "order", "name", "status", "begin", "end", "desc"} <= task["steps"][0].keys()
    assert (task["status"], len(task["steps"]), task["eta_s"]) == ("RUNNING", 39, None)
    task_id = task["task_id"]
    assert f"`shardlift task watch {task_id}`" in err
    assert err.splitlines()[-1] == wording
    assert books("cluster", "delete", "books")[0] == 5
    assert books("cluster", "delete", "books", "--yes")[0] == 5
    assert books("upgrade", "books", *TO)[0] == 5
    assert task_id in books("task", "list", "books")[1]
    assert re.search(r"2\.19\.4 .*3\.4\.0", books("task", "show", task_id)[1])
    assert books("task", "pause", task_id)[1].splitlines()[0] == wording
    assert books("task", "retry", task_id)[0] == 3
    assert books("task", "abort", task_id, "--json")[1]["aborting"] is True


def test_ctrl_c_exits_cleanly_and_reports_that_task_continues(shardlift, wording):
    interrupted = FailingApplication(KeyboardInterrupt)
    assert shardlift("cluster", "show", "books", application=interrupted)[0] == 130
    code, _, err = shardlift("task", "watch", "t1", application=interrupted)
    assert code == 130
    assert "`shardlift task watch t1`" in err
    assert err == wording


def test_unexpected_error_prints_one_line_and_logs_details(shardlift, fast_home):
    code, out, err = shardlift("cluster", "show", "books", "--json", application=FailingApplication(ZeroDivisionError))
    assert code == 1
    assert str(fast_home / "shardlift.log") in out["message"]
    assert err.startswith("error: unexpected ZeroDivisionError")
    assert "a bug" in (fast_home / "shardlift.log").read_text()


@pytest.mark.slow
def test_table_output_matches_json_output(books):
    document = books("cluster", "show", "books", "--json")[1]
    assert "books" in books("cluster", "list")[1]
    assert "administrator" in books("key", "list")[1]
    shown = books("cluster", "show", "books")[1]
    for value in (document["cluster_id"], "OpenSearch 2.19.4", document["nodes"][2]["url"]):
        assert str(value) in shown
    assert [word for word in ("2.19.4_", "PID", "None") if word in shown] == []
    assert books("fault", "add", "books", "dies", "--node", "1")[0] == 0
    assert "no response" in books("cluster", "show", "books")[1]


def test_invalid_setting_error_includes_name_and_value(shardlift, monkeypatch):
    monkeypatch.setenv("SHARDLIFT_PORT", "many")
    code, _, err = shardlift("cluster", "list")
    assert code == 2
    assert "SHARDLIFT_PORT: many" in err


def test_images_are_listed(shardlift):
    code, out, _ = shardlift("image", "list", "--json")
    assert code == 0
    assert {"opensearch:2.19.4", "opensearch:3.4.0"} <= {image["reference"] for image in out["images"]}
    assert not any(image["pulled"] for image in out["images"])


@pytest.mark.slow
def test_traffic_hook_commands_do_not_print_secrets(books, fast_home, wording):
    code, out, err = books(
        *("cluster", "hook", "books", "--url", "https://lb/hush/{node}/{action}", "--header", "X-Auth: hush"),
        *("--timeout", "3s", "--json"),
    )
    assert code == 0, err
    assert out["traffic_hook"] == {
        "kind": "http", "command": None, "url": "POST https://lb/...", "headers": ["X-Auth"], "socket": None,
        "backends": None, "types": ["ess", "ess-cold", "ess-client"], "timeout_s": 3, "in_flight_timeout_s": 60,
        "leftovers": "fail",
    }  # fmt: skip
    assert "hush" not in err
    missing = str(fast_home / "missing.sock")
    code, _, err = books("cluster", "hook", "books", "--haproxy", missing, "--backend", "a", "--backend", "b")
    assert code == 1
    assert err.startswith("error: ")
    assert missing in err.splitlines()[0]
    assert "/bin/echo" in books("cluster", "hook", "books", "--command", "/bin/echo 'a b' {action} {node}")[1]
    assert "None" not in books("cluster", "show", "books")[1]
    assert books("cluster", "hook", "books", "--none")[0] == 0
    assert books("cluster", "hook", "books")[2] == wording


@pytest.mark.slow
def test_hook_secrets_can_be_read_from_file_or_stdin(books, fast_home, monkeypatch, wording):
    (fast_home / "headers").write_text("X-Auth: hush\n\nX-Other: hush2\n")
    monkeypatch.setattr("sys.stdin", io.TextIOWrapper(io.BytesIO(b"https://lb/hush/{action}/{node}\n")))
    args = ("cluster", "hook", "books", "--url", "@-", "--header", f"@{fast_home / 'headers'}", "--json")
    code, out, err = books(*args)
    assert code == 0, err
    assert (out["traffic_hook"]["url"], out["traffic_hook"]["headers"]) == (
        "POST https://lb/...",
        ["X-Auth", "X-Other"],
    )
    assert ("--url" in err, "--header" in err) == (False, False)
    args = ("--url", "https://lb/{action}/{node}", "--header", "X-Auth: hush")
    _, _, err = books("cluster", "hook", "books", *args)
    assert [line for line in err.splitlines() if "--header" in line] == wording
    assert "hush" not in err


def test_invalid_traffic_hook_is_rejected(books):
    for args in (
        ("--url", "@/nowhere"),
        ("--url", "http://h/", "--header", "@/dev/null"),
        ("--url", "http://h/", "--none"),
        ("--backend", "b"),
        ("--haproxy", "/s", "--header", "A: b"),
        ("--command", "'"),
        ("--url", "http://h/{action}/{node}", "--header", "no colon"),
        ("--haproxy", "/s", "--backend", "b", "--types", "es"),
    ):
        code, _, err = books("cluster", "hook", "books", *args)
        assert (code, args) == (2, args)
        assert err


def test_docs_command_shows_index_page_and_section(shardlift):
    assert "production" in shardlift("docs")[1]
    assert "dev/tests" not in shardlift("docs")[1]
    assert "dev/tests" in [entry["page"] for entry in shardlift("docs", "--json")[1]["pages"]]
    whole = shardlift("docs", "production")[1]
    assert whole.startswith("# Shardlift as a service")
    section = shardlift("docs", "docs/production.md#backup-and-restore")[1]
    assert section.startswith("## Backup and restore")
    assert section in whole
    assert "\n## " not in section
    assert shardlift("docs", "production", "--json")[1]["text"] + "\n" == whole
    assert "<!--" not in shardlift("docs", "settings")[1]
    for invalid in ("../README", "production#none"):
        code, _, err = shardlift("docs", invalid)
        assert (code, "remedy: " in err) == (4, True)


def test_audit_verification_uses_long_request_timeout() -> None:
    work_s = get_request_timeout_s("POST", "/api/v1/clusters/books/upgrade")
    assert get_request_timeout_s("GET", "/api/v1/audit/verification") == work_s
    assert get_request_timeout_s("GET", "/api/v1/clusters/books/hosts?project=a") == work_s
    assert get_request_timeout_s("GET", "/api/v1/clusters/books") < work_s
