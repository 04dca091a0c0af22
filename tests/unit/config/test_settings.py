"""Tests for loading settings: units, paths, deprecated names and misspelled names."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

from shardlift.cli.connection.session import Session
from shardlift.config.settings import load_settings, warn_of_unknown
from shardlift.errors import UsageError

ROOT = Path(__file__).parents[3]


@pytest.mark.parametrize(
    ("old", "new"),
    [
        ("LEASE_S", "CLUSTER_LEASE_S"),
        ("LEASE_RENEW_S", "CLUSTER_LEASE_RENEW_S"),
        ("LEASE_TIMEOUT_S", "RETENTION_LEASE_TIMEOUT_S"),
    ],
)
def test_the_old_name_of_a_setting_works_and_one_line_names_the_new_one(
    old: str, new: str, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
):
    monkeypatch.setenv(f"SHARDLIFT_{old}", "77")
    assert getattr(load_settings(), new.lower()) == 77
    assert getattr(load_settings(), new.lower()) == 77
    warning = f"warning: the setting SHARDLIFT_{old} has been renamed to SHARDLIFT_{new}; please update it\n"
    assert capsys.readouterr() == ("", warning)

    monkeypatch.setenv(f"SHARDLIFT_{new}", "66")
    assert getattr(load_settings(), new.lower()) == 66
    assert getattr(load_settings(**{new.lower(): 55}), new.lower()) == 55


@pytest.mark.parametrize(
    ("name", "typed", "value"),
    [
        ("BOOT_TIMEOUT_S", "15m", 900),
        ("AUDIT_DAYS", "30 days", 30),
        ("KEY_RATE_PER_S", "50,5", 50.5),
        ("HEAP_MIB", "1g", 1024),
        ("MOVES_MAX_BYTES", "4 GiB", 4 * 2**30),
        ("PORT", "", 8450),
        ("HEAP_MIB", "", 512),
        ("HOST", "", "127.0.0.1"),
        ("NOTIFY_FORMAT", "Slack", "slack"),
        ("AUDIT_FILE", "~/audit.log", "/home/ops/audit.log"),
        ("JAVA_HOMES", "/opt/java:~/java", "/opt/java:/home/ops/java"),
        ("HOME", "~/lift", Path("/home/ops/lift")),
    ],
)
def test_settings_are_read_as_people_write_them(
    name: str, typed: str, value: object, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("HOME", "/home/ops")
    monkeypatch.setenv(f"SHARDLIFT_{name}", typed)
    assert getattr(load_settings(), name.lower()) == value


@pytest.mark.parametrize(
    ("name", "typed", "problem"),
    [
        ("BOOT_TIMEOUT_S", "15x", "BOOT_TIMEOUT_S: '15x' is not a duration; write it as 90s, 15m"),
        ("TASK_DAYS", "12h", "TASK_DAYS: '12h' is not a whole number of days"),
        ("HEAP_MIB", "big", "HEAP_MIB: 'big' is not a size"),
        ("OIDC_ISSUER", "https://id.example.com", "OIDC_CLIENT_SECRET_FILE: sign-in through"),
    ],
)
def test_the_error_names_the_setting_and_says_what_to_write(
    name: str, typed: str, problem: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv(f"SHARDLIFT_{name}", typed)
    with pytest.raises(UsageError) as refused:
        load_settings()
    assert problem in refused.value.message


def test_a_relative_home_works_with_a_warning(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str], tmp_path: Path
) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("SHARDLIFT_HOME", "lift")
    assert load_settings().home == tmp_path / "lift"
    assert f"using {tmp_path}/lift" in capsys.readouterr().err


def test_one_warning_names_the_setting_that_a_misspelled_variable_means(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str], tmp_path: Path
) -> None:
    file = tmp_path / "shardlift.env"
    file.write_text("JAVA_HOME=/opt/java\nSHARDLIFT_HOTS=0.0.0.0\nSHARDLIFT_LEASE_S=7\nSHARDLIFT_PROT=1\n")
    monkeypatch.setattr("shardlift.config.settings.SYSTEM_SETTINGS", file)
    monkeypatch.setattr("shardlift.config.settings.SYSTEM_HOME", tmp_path)
    monkeypatch.setenv("SHARDLIFT_HOME", str(tmp_path))
    monkeypatch.setenv("SHARDLIFT_PROT", "8451")
    monkeypatch.setenv("SHARDLIFT_CLUSTER_PASSWORD", "hidden-horse")
    assert load_settings().cluster_lease_s == load_settings().cluster_lease_s == 7
    assert [line for line in capsys.readouterr().err.splitlines() if "unknown setting" in line] == [
        "warning: unknown setting SHARDLIFT_HOTS; did you mean SHARDLIFT_HOST?",
        "warning: unknown setting SHARDLIFT_PROT; did you mean SHARDLIFT_PORT?",
    ]


def test_a_line_with_export_causes_a_warning_without_its_value(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str], tmp_path: Path
) -> None:
    file = tmp_path / "shardlift.env"
    file.write_text("# export SHARDLIFT_HOST=::\nexport SHARDLIFT_PORT=8451\n")
    monkeypatch.setattr("shardlift.config.settings.SYSTEM_SETTINGS", file)
    monkeypatch.setattr("shardlift.config.settings.SYSTEM_HOME", tmp_path)
    monkeypatch.setenv("SHARDLIFT_HOME", str(tmp_path))
    assert load_settings().port == 8450
    assert capsys.readouterr().err == (
        f"warning: systemd and Shardlift ignore SHARDLIFT_PORT in {file}; remove the word export from that line\n"
    )
    file.write_bytes(b"SHARDLIFT_SITE=K\xf6ln\n")
    with pytest.raises(UsageError, match="line 1 is not UTF-8"):
        load_settings()


def test_a_command_warns_before_it_asks_a_server(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setenv("SHARDLIFT_HOM", "/srv/lift")
    Session().client()
    assert "unknown setting SHARDLIFT_HOM; did you mean SHARDLIFT_HOME?" in capsys.readouterr().err


def test_no_variable_of_our_own_programs_counts_as_misspelled(capsys: pytest.CaptureFixture[str]) -> None:
    folders = ("src", "trials", "benchmarks", "tools", "deploy", "tests/flows", "tests/long", "tests/support")
    files = [file for folder in folders for file in (ROOT / folder).rglob("*") if file.suffix in {".py", ".sh", ".env"}]
    names = {name for file in files for name in re.findall(r"SHARDLIFT_[A-Z]\w*[A-Z]\b", file.read_text("utf-8"))}
    assert "SHARDLIFT_ACTION" in names
    warn_of_unknown(names - {"SHARDLIFT_SECRET_LEAK"})  # made up by a test
    assert capsys.readouterr().err == ""
