"""Checks the alert rules and the dashboard in docs/operate with Prometheus's promtool, if it is installed."""

import json
import shutil
import subprocess
from pathlib import Path

import pytest

PROMTOOL = shutil.which("promtool")
HERE, OPERATE = Path(__file__).parent, Path(__file__).parents[3] / "docs" / "operate"

pytestmark = pytest.mark.skipif(PROMTOOL is None, reason="promtool is not installed (apt-get install prometheus)")


def promtool(*words: str | Path) -> None:
    """Run promtool, and fail with its output if it reports an error."""
    assert PROMTOOL is not None
    done = subprocess.run([PROMTOOL, *words], capture_output=True, text=True, check=False, timeout=60)
    assert done.returncode == 0, done.stdout + done.stderr


def test_alert_rules_pass_promtool_unit_tests(tmp_path: Path) -> None:
    """The rules distinguish networks and jobs, and detect events that occurred while a peer was down."""
    promtool("check", "rules", OPERATE / "alerts.yml")
    played = tmp_path / "alerts.yml"
    played.write_text((HERE / "alerts.yml").read_text().replace("RULES", str(OPERATE / "alerts.yml")))
    promtool("test", "rules", played)


def test_dashboard_queries_are_valid_promql(tmp_path: Path) -> None:
    panels = json.loads((OPERATE / "dashboard.json").read_text())["panels"]
    asked = [target["expr"].replace("$__rate_interval", "5m") for panel in panels for target in panel["targets"]]
    rules = [{"record": f"panel_{number}", "expr": expression} for number, expression in enumerate(asked)]
    file = tmp_path / "panels.yml"
    # JSON is valid YAML.
    file.write_text(json.dumps({"groups": [{"name": "panels", "rules": rules}]}))
    assert len(rules) > 10
    promtool("check", "rules", file)
