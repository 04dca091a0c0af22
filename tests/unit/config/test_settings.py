"""Tests for loading settings: units, paths, deprecated names and misspelled names."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

from shardlift.cli.connection.session import Session
from shardlift.config.settings import load_settings, warn_about_unknown_settings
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
def test_deprecated_setting_name_works_and_warns_once(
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
def test_settings_accept_human_readable_values(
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
def test_invalid_value_error_shows_setting_and_expected_format(
    name: str, typed: str, problem: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv(f"SHARDLIFT_{name}", typed)
    with pytest.raises(UsageError) as refused:
        load_settings()
    assert problem in refused.value.message


def test_relative_state_dir_is_accepted_with_warning(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str], tmp_path: Path
) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("SHARDLIFT_HOME", "lift")
    assert load_settings().home == tmp_path / "lift"
    assert f"using {tmp_path}/lift" in capsys.readouterr().err


def test_misspelled_variable_warns_once_with_suggestion(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str], tmp_path: Path
) -> None:
    file = tmp_path / "shardlift.env"
    file.write_text("JAVA_HOME=/opt/java\nSHARDLIFT_HOTS=0.0.0.0\nSHARDLIFT_LEASE_S=7\nSHARDLIFT_PROT=1\n")
    monkeypatch.setattr("shardlift.config.settings.SYSTEM_SETTINGS", file)
    monkeypatch.setattr("shardlift.config.settings.SYSTEM_STATE_DIR", tmp_path)
    monkeypatch.setenv("SHARDLIFT_HOME", str(tmp_path))
    monkeypatch.setenv("SHARDLIFT_PROT", "8451")
    monkeypatch.setenv("SHARDLIFT_CLUSTER_PASSWORD", "hidden-horse")
    assert load_settings().cluster_lease_s == load_settings().cluster_lease_s == 7
    assert [line for line in capsys.readouterr().err.splitlines() if "unknown setting" in line] == [
        "warning: unknown setting SHARDLIFT_HOTS; did you mean SHARDLIFT_HOST?",
        "warning: unknown setting SHARDLIFT_PROT; did you mean SHARDLIFT_PORT?",
    ]


def test_export_line_warns_without_printing_value(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str], tmp_path: Path
) -> None:
    file = tmp_path / "shardlift.env"
    file.write_text("# export SHARDLIFT_HOST=::\nexport SHARDLIFT_PORT=8451\n")
    monkeypatch.setattr("shardlift.config.settings.SYSTEM_SETTINGS", file)
    monkeypatch.setattr("shardlift.config.settings.SYSTEM_STATE_DIR", tmp_path)
    monkeypatch.setenv("SHARDLIFT_HOME", str(tmp_path))
    assert load_settings().port == 8450
    assert capsys.readouterr().err == (
        f"warning: systemd and Shardlift ignore SHARDLIFT_PORT in {file}; remove the word export from that line\n"
    )
    file.write_bytes(b"SHARDLIFT_SITE=K\xf6ln\n")
    with pytest.raises(UsageError, match="line 1 is not UTF-8"):
        load_settings()


def test_unknown_setting_warning_precedes_server_request(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setenv("SHARDLIFT_HOM", "/srv/lift")
    Session().get_client()
    assert "unknown setting SHARDLIFT_HOM; did you mean SHARDLIFT_HOME?" in capsys.readouterr().err


def test_internal_variables_are_not_reported_as_misspelled(capsys: pytest.CaptureFixture[str]) -> None:
    dirs = ("src", "trials", "benchmarks", "tools", "deploy", "tests/flows", "tests/long", "tests/support")
    files = [
        file for directory in dirs for file in (ROOT / directory).rglob("*") if file.suffix in {".py", ".sh", ".env"}
    ]
    names = {name for file in files for name in re.findall(r"SHARDLIFT_[A-Z]\w*[A-Z]\b", file.read_text("utf-8"))}
    assert "SHARDLIFT_ACTION" in names
    warn_about_unknown_settings(names - {"SHARDLIFT_SECRET_LEAK"})  # made up by a test
    assert capsys.readouterr().err == ""
