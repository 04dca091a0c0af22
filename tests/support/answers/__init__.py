"""Test scenarios (scenes) that run on real nodes, and their recorded responses."""

import pytest

pytest.register_assert_rewrite(*(f"{__name__}.{name}_scenes" for name in ("cluster", "index", "snapshot")))
