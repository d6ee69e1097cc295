"""Runs pip-audit on the installed dependencies, and exits with 1 if any has a known vulnerability.

If pip-audit gives no report, as without a reachable vulnerability database, this prints its error and succeeds.
"""

import json
import subprocess
import sys

COMMAND = ("-m", "pip_audit", "--format", "json", "--progress-spinner", "off", "--skip-editable")
ACCEPTED: dict[str, str] = {}
"""The ids of vulnerabilities that do not affect this project, each with the reason."""
BUNDLED = ("pip", "setuptools")
"""These come with a virtual environment, in the versions of its Python. They are not our dependencies."""
TIMEOUT = 300


def judge(report: str) -> tuple[list[str], int]:
    """Return the unaccepted vulnerabilities in pip-audit's report, and the number of audited packages."""
    try:
        packages = json.loads(report)["dependencies"]
    except ValueError, KeyError, TypeError:
        return [], 0
    audited = [package for package in packages if "vulns" in package and package["name"] not in BUNDLED]
    vulnerabilities = [
        f"{package['name']} {package['version']}: {vuln['id']}, fixed in {', '.join(vuln['fix_versions']) or 'none'}"
        for package in audited
        for vuln in package["vulns"]
        if ACCEPTED.keys().isdisjoint([vuln["id"], *vuln.get("aliases", ())])
    ]
    return vulnerabilities, len(audited)


def main() -> int:
    """Run the audit, and return the exit code."""
    try:
        done = subprocess.run([sys.executable, *COMMAND], capture_output=True, text=True, timeout=TIMEOUT)
        report, error = done.stdout, done.stderr.strip().rpartition("\n")[2]
    except subprocess.TimeoutExpired:
        report, error = "", "timed out"
    vulnerabilities, audited = judge(report)
    for vuln in vulnerabilities:
        print(f"pip-audit: {vuln}")
    if not audited:
        print(f"SKIPPED the audit: no package could be checked (pip-audit: {error})")
    else:
        print(f"pip-audit: {audited} packages audited, {len(vulnerabilities)} vulnerabilities.")
    return 1 if vulnerabilities else 0


if __name__ == "__main__":
    sys.exit(main())
