"""Inputs for tests of rules, plans and advice."""
