"""Scenes for real nodes, and their recorded answers."""

import pytest

pytest.register_assert_rewrite(*(f"{__name__}.{name}_scenes" for name in ("cluster", "index", "snapshot")))
