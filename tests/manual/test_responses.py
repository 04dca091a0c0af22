"""Tests that the API responses in the manual are those that its commands return.

`--snapshot-update` writes the responses in docs/css.md.
"""

import json
import re
from pathlib import Path

from shardlift.model import SubStep
from shardlift.server.css.documents import ImageInfo, NodeStep, UpgradeDetailInfo, UpgradeDetailPage
from tests.support.manual_samples import DOCS, read_sample, write_sample
from tests.support.manual_scripts import build_page_script, run_script
from tests.support.manual_tables import ROOT, read_table_rows

_IDS_AND_TIMES = re.compile(r"[0-9a-f]{8}(?:-[0-9a-f]{4}){3}-[0-9a-f]{12}|\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d")


def collect_responses(page: Path, directory: Path, home: Path) -> list[dict]:
    """Run a page's commands, and return each response of `upgrade/detail`."""
    code, output = run_script(build_page_script(page), directory, home)
    assert code == 0, output[-6000:]
    starts = (match.start() for match in re.finditer(r'{\s*"totalSize"', output))
    return [json.JSONDecoder().raw_decode(output, start)[0] for start in starts]


def is_excerpt(part: object, whole: object) -> bool:
    if isinstance(part, dict) and isinstance(whole, dict):
        return all(is_excerpt(value, whole.get(key)) for key, value in part.items())
    if isinstance(part, list) and isinstance(whole, list):
        return all(any(is_excerpt(item, candidate) for candidate in whole) for item in part)
    return part == whole


def test_readme_example_matches_actual_response(tmp_path: Path, fast_home: Path) -> None:
    readme = ROOT / "README.md"
    (shown,) = re.findall(r"(?ms)^```text\n(.*?)^```", readme.read_text("utf-8"))

    (response,) = collect_responses(readme, tmp_path, fast_home)

    assert is_excerpt(json.loads(shown), response), response


def test_css_examples_match_actual_responses(tmp_path: Path, fast_home: Path, pytestconfig) -> None:
    *responses, _after_faults = collect_responses(DOCS / "css.md", tmp_path, fast_home)

    for name, response in zip(("upgrade", "zone-change"), responses, strict=True):
        (task,) = response["detailList"]
        assert [step["order"] for step in task["currentNodeDetail"]] == list(range(13))
        task["currentNodeDetail"] = [task["currentNodeDetail"][SubStep.CLUSTER_REJOIN]]
        actual = json.dumps(response, indent=2)
        if pytestconfig.getoption("--snapshot-update"):
            write_sample("css.md", name, actual)
        assert _IDS_AND_TIMES.sub("*", read_sample("css.md", name)) == _IDS_AND_TIMES.sub("*", actual)


def test_every_field_of_upgrade_details_is_documented() -> None:
    prefixes = {UpgradeDetailPage: "", UpgradeDetailInfo: "", ImageInfo: "imageInfo.", NodeStep: "currentNodeDetail[]."}
    fields = {
        prefix + field.serialization_alias
        for model, prefix in prefixes.items()
        for field in model.model_fields.values()
    }

    assert fields <= {row[0].strip("`") for row in read_table_rows("docs/css.md", "`.*`")}
