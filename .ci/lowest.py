"""Prints the oldest dependencies of the package and its tests: `pip install $(python .ci/lowest.py)`."""

import configparser
from pathlib import Path


def requirements() -> list[str]:
    """Return the requirements of the package and the `test` extra, and those for pydantic and pytest-xdist."""
    config = configparser.ConfigParser()
    config.read(Path(__file__).parents[1] / "setup.cfg", encoding="utf-8")
    extras = config["options.extras_require"]
    tools = [line for line in extras["dev"].split() if line.startswith(("pydantic>=", "pytest-xdist>="))]
    return [*config["options"]["install_requires"].split(), *extras["test"].split(), *tools]


if __name__ == "__main__":
    print(*(line.replace(">=", "==", 1) for line in requirements()))
