"""A cluster's dynamic settings."""

from collections.abc import Mapping
from dataclasses import dataclass, field


@dataclass(frozen=True, slots=True)
class ClusterSettings:
    """The cluster settings from `GET _cluster/settings?flat_settings=true`. Lists are joined with commas.

    `defaults` holds the relevant built-in defaults and settings from the responding node's configuration file, plus the
    awareness settings from the master's file. It is empty unless requested.
    """

    persistent: Mapping[str, str] = field(default_factory=dict)
    transient: Mapping[str, str] = field(default_factory=dict)
    defaults: Mapping[str, str] = field(default_factory=dict)

    def get_layer(self, name: str) -> Mapping[str, str]:
        """Return the `persistent` or `transient` settings."""
        return {"persistent": self.persistent, "transient": self.transient}[name]

    def get_effective_value(self, key: str) -> str | None:
        """Return a setting's effective value. Transient overrides persistent, which overrides the default."""
        return self.transient.get(key, self.persistent.get(key, self.defaults.get(key)))

    @property
    def archived_keys(self) -> tuple[str, ...]:
        """The archived settings, which the running version does not recognize. They block all settings updates."""
        return tuple(sorted(key for key in {*self.persistent, *self.transient} if key.startswith("archived.")))
