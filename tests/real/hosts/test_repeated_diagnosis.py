"""One case of `tests/long/hosts/test_diagnosis_sweep.py`."""

import pytest

from tests.support.diagnosis.broken_nodes import BACK
from tests.support.diagnosis.replay_node import HOST, ReplayNode, assert_secrets, split_steps
from tests.support.real_hosts.package_lock import LOCK_UNIT, install_lock_unit


def test_repeated_diagnosis_restores_keystore_that_was_set_aside_before_failed_installation(rack, tmp_path):
    node = ReplayNode(rack, tmp_path, BACK)
    earlier, installation = split_steps(node.diagnose().steps, "Install")
    node.follow(earlier)
    install_lock_unit(rack, HOST, "deb")
    node.run(f"test ! -e /etc/elasticsearch/elasticsearch.keystore; systemctl start {LOCK_UNIT}")
    with pytest.raises(AssertionError, match="lock"):
        node.follow([installation])
    node.run(f"systemctl stop {LOCK_UNIT}")

    node.recover()

    state = node.describe()
    assert_secrets(state)
    assert {"ActiveState=active", "7.17.29 hold ok installed", "data copies: 1"} <= state
