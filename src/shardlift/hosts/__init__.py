"""Drivers that install, configure and run engines on hosts."""
