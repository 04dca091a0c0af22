"""Tests for loading settings: units, paths, deprecated names and misspelled names."""

import re
from pathlib import Path

import pytest

from shardlift.cli.connection.session import Session
from shardlift.config.settings import load_settings, warn_about_unknown_settings
from shardlift.emulator.testing import emulator
from shardlift.errors import UsageError

ROOT = Path(__file__).parents[3]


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
    ("name", "typed", "reported"),
    [
        pytest.param("BOOT_TIMEOUT_S", "15x", "BOOT_TIMEOUT_S", id="duration"),
        pytest.param("TASK_DAYS", "12h", "TASK_DAYS", id="days"),
        pytest.param("HEAP_MIB", "big", "HEAP_MIB", id="size"),
        pytest.param("OIDC_ISSUER", "https://id.example.com", "OIDC_CLIENT_SECRET_FILE", id="oidc"),
    ],
)
def test_invalid_value_error_shows_setting_and_expected_format(
    name: str, typed: str, reported: str, monkeypatch: pytest.MonkeyPatch, wording
) -> None:
    monkeypatch.setenv(f"SHARDLIFT_{name}", typed)
    with pytest.raises(UsageError) as refused:
        load_settings()
    assert reported in refused.value.message
    assert refused.value.message == wording


def test_relative_state_dir_is_accepted_with_warning(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str], tmp_path: Path
) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("SHARDLIFT_HOME", "lift")
    assert load_settings().home == tmp_path / "lift"
    assert f"using {tmp_path}/lift" in capsys.readouterr().err


def test_misspelled_variable_warns_once_with_suggestion(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str], tmp_path: Path, wording
) -> None:
    file = tmp_path / "shardlift.env"
    file.write_text("JAVA_HOME=/opt/java\nSHARDLIFT_HOTS=0.0.0.0\nSHARDLIFT_CLUSTER_LEASE_S=7\nSHARDLIFT_PROT=1\n")
    monkeypatch.setattr("shardlift.config.settings.SYSTEM_SETTINGS", file)
    monkeypatch.setattr("shardlift.config.settings.SYSTEM_STATE_DIR", tmp_path)
    monkeypatch.setenv("SHARDLIFT_HOME", str(tmp_path))
    monkeypatch.setenv("SHARDLIFT_PROT", "8451")
    monkeypatch.setenv("SHARDLIFT_CLUSTER_PASSWORD", "hidden-horse")
    assert load_settings().cluster_lease_s == load_settings().cluster_lease_s == 7
    warnings = capsys.readouterr().err.splitlines()
    assert [re.findall(r"SHARDLIFT_(\w+)", line) for line in warnings] == [["HOTS", "HOST"], ["PROT", "PORT"]]
    assert warnings == wording


@pytest.mark.slow
def test_emulator_fixture_warns_about_an_unknown_setting() -> None:
    with pytest.warns(UserWarning, match="leese_s"), emulator(leese_s=1):
        pass


def test_shell_export_in_settings_file_warns_without_printing_value(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str], tmp_path: Path, wording
) -> None:
    file = tmp_path / "shardlift.env"
    file.write_text("# export SHARDLIFT_HOST=::\nexport SHARDLIFT_PORT=8451\n")
    monkeypatch.setattr("shardlift.config.settings.SYSTEM_SETTINGS", file)
    monkeypatch.setattr("shardlift.config.settings.SYSTEM_STATE_DIR", tmp_path)
    monkeypatch.setenv("SHARDLIFT_HOME", str(tmp_path))
    assert load_settings().port == 8450
    err = capsys.readouterr().err.replace(str(file), "<file>")
    assert ("SHARDLIFT_PORT" in err, "<file>" in err, "8451" in err) == (True, True, False)
    assert err == wording
    file.write_bytes(b"SHARDLIFT_SITE=K\xf6ln\n")
    with pytest.raises(UsageError) as raised:
        load_settings()
    assert raised.value.message == wording


def test_unknown_setting_warning_precedes_server_request(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setenv("SHARDLIFT_HOM", "/srv/lift")
    Session().get_client()
    assert re.search(r"SHARDLIFT_HOM\b.*SHARDLIFT_HOME", capsys.readouterr().err)


def test_internal_variables_are_not_reported_as_misspelled(capsys: pytest.CaptureFixture[str]) -> None:
    dirs = ("src", "trials", "benchmarks", "tools", "deploy", "tests/flows", "tests/long", "tests/support")
    files = [
        file for directory in dirs for file in (ROOT / directory).rglob("*") if file.suffix in {".py", ".sh", ".env"}
    ]
    names = {name for file in files for name in re.findall(r"(?<!_)SHARDLIFT_[A-Z]\w*[A-Z]\b", file.read_text("utf-8"))}
    assert "SHARDLIFT_ACTION" in names
    warn_about_unknown_settings(names - {"SHARDLIFT_SECRET_LEAK"})  # made up by a test
    assert capsys.readouterr().err == ""
