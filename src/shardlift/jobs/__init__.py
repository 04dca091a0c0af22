"""Multi-stage background work, such as upgrade paths."""
