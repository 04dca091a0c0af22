"""Trials that send random controls to a single hop, an upgrade path or a group."""
