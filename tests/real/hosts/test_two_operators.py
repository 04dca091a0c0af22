"""Two state directories restart the same hosts at the same time, with the fake engine."""

import json
from concurrent.futures import ThreadPoolExecutor
from functools import partial

import pytest

from tests.support.cli_process import ShardliftProcess, run_cli_command
from tests.support.real_hosts.fake_cluster import create_fake_cluster
from tests.support.real_hosts.upgrades import UPGRADE_TIMEOUT_S, adopt_over_ssh, export_credentials, fetch_start_times

_HOST_LOG = "host-commands/ssh.log"


def count_tasks(homes):
    return sum(len(json.loads(run_cli_command(home, "task", "list", "books", "--json"))["tasks"]) for home in homes)


@pytest.mark.parametrize("rounds", [1, pytest.param(10, marks=pytest.mark.long)])
def test_only_one_state_dir_restarts_cluster(rounds, rack, tmp_path, fast_home, monkeypatch):
    books = create_fake_cluster(rack, tmp_path, "deb", 3)
    export_credentials(books, monkeypatch)
    homes = [fast_home / "first", fast_home / "second"]
    with ThreadPoolExecutor() as threads:
        list(threads.map(partial(adopt_over_ssh, books), homes))
    settings = books.request("GET", "/_cluster/settings").json()
    for number in range(1, rounds + 1):
        started = fetch_start_times(books)
        logs = {home: (home / _HOST_LOG).read_bytes() for home in homes}
        outputs = {home: tmp_path / f"{home.name}-{number}" for home in homes}
        commands = {home: ShardliftProcess(home, "restart", "books", "--watch", output=outputs[home]) for home in homes}
        codes = {home: command.wait(UPGRADE_TIMEOUT_S) for home, command in commands.items()}
        assert sorted(codes.values()) == [0, 5], [output.read_text() for output in outputs.values()]
        refused = max(homes, key=codes.get)
        print(f"round {number}, {refused.name}: {outputs[refused].read_text()}")
        assert (refused / _HOST_LOG).read_bytes() == logs[refused], "the refused command must not use a host"
        assert count_tasks(homes) == number
        assert fetch_start_times(books) != started
        assert books.request("GET", "/_cluster/settings").json() == settings
