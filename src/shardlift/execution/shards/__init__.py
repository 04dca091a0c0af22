"""Shard operations for sub-steps: relocating copies and waiting for them to recover."""
