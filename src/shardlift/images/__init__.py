"""Obtaining the files of engine releases."""
