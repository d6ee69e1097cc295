"""Tests for the CI script that evaluates pip-audit's report."""

import importlib.util
import json
from pathlib import Path
from typing import Any

from twisted.trial.unittest import SynchronousTestCase

ROOT = Path(__file__).resolve().parents[1]


def load_script() -> Any:
    """Import the script."""
    spec = importlib.util.spec_from_file_location("audit", ROOT / ".ci" / "audit.py")
    assert spec is not None and spec.loader is not None
    module = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(module)
    return module


def package(name: str, *vulnerabilities: str) -> dict[str, Any]:
    """Return the report entry of an audited package with these vulnerabilities."""
    found = [
        {"id": vulnerability, "fix_versions": ["2.0"], "aliases": [f"CVE-{vulnerability}"]}
        for vulnerability in vulnerabilities
    ]
    return {"name": name, "version": "1.0", "vulns": found}


class AuditReportTests(SynchronousTestCase):
    """CI fails if and only if there is a known vulnerability."""

    def setUp(self) -> None:
        self.audit = load_script()

    def judged(self, *packages: dict[str, Any]) -> Any:
        """Evaluate a report that lists these packages."""
        return self.audit.judge(json.dumps({"dependencies": packages}))

    def test_vulnerability_is_reported_with_package_and_fixed_version(self) -> None:
        vulnerabilities, audited = self.judged(package("good"), package("bad", "PYSEC-1"))
        self.assertEqual((vulnerabilities, audited), (["bad 1.0: PYSEC-1, fixed in 2.0"], 2))

    def test_vulnerability_accepted_by_id_or_alias_is_ignored(self) -> None:
        for name in ("PYSEC-1", "CVE-PYSEC-1"):
            self.patch(self.audit, "ACCEPTED", {name: "it does not concern us"})
            self.assertEqual(self.judged(package("bad", "PYSEC-1")), ([], 1))

    def test_tools_that_come_with_the_environment_are_not_audited(self) -> None:
        report = package("pip", "PYSEC-1"), package("setuptools", "PYSEC-2"), package("pip-api", "PYSEC-3")
        self.assertEqual(self.judged(*report), (["pip-api 1.0: PYSEC-3, fixed in 2.0"], 1))

    def test_skipped_package_or_invalid_report_counts_as_not_audited(self) -> None:
        skipped = {"name": "ours", "skip_reason": "not found"}
        self.assertEqual(self.judged(skipped), ([], 0))
        for report in ("", "Traceback", "[]", "{}"):
            self.assertEqual(self.audit.judge(report), ([], 0))
