"""A sample canary node, with its old and new images."""

from dataclasses import replace

from tests.support.clusters.observations import make_observed_node
from tests.support.clusters.samples import make_image

OLD, NEW = make_image("2.19.4"), make_image("3.4.0")
CANARY = replace(make_observed_node("data-1", installed_as="deb"), version=NEW.version)
