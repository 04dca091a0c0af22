"""Rebuilds of OpenSearch's system and plugin indices under their own names."""
