"""Simulated clusters that implement the real protocols."""
