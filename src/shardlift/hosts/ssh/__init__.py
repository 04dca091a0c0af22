"""Hosts over SSH, whose nodes systemd runs."""
