"""Reads queries in the formats in which operators have them."""
