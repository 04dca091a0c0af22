"""The demo: upgrades a real cluster while a client writes and searches, and checks that no document was lost."""
