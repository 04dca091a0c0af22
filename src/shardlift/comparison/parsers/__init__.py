"""Parsers for the supported query file formats."""
