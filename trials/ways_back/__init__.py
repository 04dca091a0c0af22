"""Trials that restore every way back that a summary offers."""
