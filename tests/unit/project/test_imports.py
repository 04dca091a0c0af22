"""Test that each module can be imported, because many are imported only on first use."""

import pkgutil
from importlib import import_module

import shardlift

SCRIPTS = {"shardlift.__main__", "shardlift.store.migrations.env"}


def test_every_module_can_be_imported():
    names = {module.name for module in pkgutil.walk_packages(shardlift.__path__, "shardlift.")} - SCRIPTS
    assert "shardlift.hosts.ssh.driver" in names
    for name in sorted(names):
        import_module(name)
