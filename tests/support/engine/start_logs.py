"""The console output that `tools/record_start_logs.py` has recorded from real nodes."""

import gzip
import json
from pathlib import Path

RECORDINGS = Path(__file__).parents[2] / "data/start_logs"


def load_start_log(case: str) -> list[str]:
    return list(json.loads(gzip.decompress((RECORDINGS / f"{case}.json.gz").read_bytes()))["log"])
