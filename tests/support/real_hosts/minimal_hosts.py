"""Definitions for clusters on hosts that lack Python and the RPM tools."""

from collections.abc import Callable

from tests.support.real_hosts.books import BooksCluster

CreateCluster = Callable[..., BooksCluster]
MINIMAL_HOST = "sudo rm /usr/bin/python3* /usr/bin/dnf* /usr/bin/rpm* /usr/bin/cpio"  # the agent must not need them
