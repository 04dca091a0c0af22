"""The rehearsal of a restart, on a real node."""

import time

from tests.support.real_hosts.operators import start_operator_session
from tests.support.real_hosts.small_cluster import open_small_cluster
from tests.support.real_hosts.upgrades import fetch_start_times

_RESTART = ("restart", "books", "--downtime", "--watch")
_SETTINGS = "/etc/opensearch/opensearch.yml"


def test_misspelled_setting_blocks_restart_before_node_stops(rack, fast_home, monkeypatch):
    books = open_small_cluster(rack, "opensearch", 1)
    started = fetch_start_times(books)
    with start_operator_session(books, fast_home, monkeypatch) as operator:
        rack.run("h1", f"echo 'http.max_content_lenght: 200mb' | sudo tee -a {_SETTINGS}")
        refusal = operator.run(*_RESTART, "--ignore-rule", "node_restarts", code=3)
        assert ("unknown setting [http.max_content_lenght]" in refusal, "rollback data" in refusal) == (True, True)
        assert fetch_start_times(books) == started

        rack.run("h1", f"sudo sed -i s/lenght/length/ {_SETTINGS}")
        for options in ((), ("--no-rehearse",)):
            start_s = time.monotonic()
            printed = operator.run(*_RESTART, *options)
            print(f"restart {' '.join(options)}: {time.monotonic() - start_s:.0f} s")
            assert ("rehearsing the restart" in printed, "could not verify" in printed) == (not options, False)
    assert fetch_start_times(books) != started
