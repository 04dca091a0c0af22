"""The driver for nodes that are managed by systemd and accessed over SSH."""
