"""Every installation method registers `twistd p2p` and leaves Twisted's own files intact."""

import configparser
import os
import re
import shutil
import subprocess
import sys
import tarfile
import venv
import zipfile
from email import message_from_bytes
from pathlib import Path

import attrs
import pytest

from tests.live.loopback import outside

pytestmark = pytest.mark.xdist_group("packaging")

ROOT = Path(__file__).resolve().parents[3]
TIMEOUT = 900.0  # seconds per command; turns a hang into a failure


def run(*command: str | Path, cwd: Path, **settings: str) -> str:
    """Run a command without the tests' PYTHON* variables, assert that it succeeds, and return its output."""
    kept = {name: value for name, value in os.environ.items() if not name.startswith("PYTHON")}
    done = subprocess.run(
        [str(word) for word in command],
        cwd=cwd,
        env=kept | settings,
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        timeout=TIMEOUT,
    )
    assert done.returncode == 0, f"{done.args} exited with {done.returncode}:\n{done.stdout}"
    return done.stdout


def pip(*arguments: str | Path, cwd: Path, **settings: str) -> None:
    run(sys.executable, "-m", "pip", *arguments, cwd=cwd, **settings)


def unwanted(folder: str, names: list[str]) -> list[str]:
    """Return the names that a fresh checkout would not contain."""
    pattern = re.compile(
        r"\.(?!ci$).*|.*\.egg-info|__pycache__|_trial_temp.*|build|dist|dropin\.cache|twistd\..*|tests\..*"
    )
    return [name for name in names if pattern.fullmatch(name) or Path(folder, name, "pyvenv.cfg").exists()]


def copy_tree(target: Path) -> Path:
    return Path(shutil.copytree(ROOT, target, ignore=unwanted))


def build_requirements() -> list[str]:
    text = (ROOT / "pyproject.toml").read_text(encoding="utf-8")
    found = re.search(r"^requires = \[(.*)\]$", text, re.MULTILINE)
    assert found is not None
    return re.findall(r'"([^"]+)"', found[1])


def setting(section: str, name: str) -> str:
    """Return a value from setup.cfg."""
    config = configparser.ConfigParser()
    config.read(ROOT / "setup.cfg", encoding="utf-8")
    return config[section][name]


@attrs.frozen
class Distributions:
    """The distributions, built as for a release, and the environment variables for running pip offline."""

    tree: Path
    sdist: Path
    wheel: Path
    offline: dict[str, str]


@pytest.fixture(scope="module")
def built(tmp_path_factory: pytest.TempPathFactory) -> Distributions:
    """Build the sdist and wheel from a copy of the tree that contains Twisted's plugin cache.

    The dependencies are downloaded once, here. Each environment installs them from the same folder.
    """
    folder = tmp_path_factory.mktemp("built")
    wheels = folder / "wheels"
    with outside():
        pip(
            "download",
            "-q",
            "-d",
            wheels,
            *build_requirements(),
            *setting("options", "install_requires").split(),
            cwd=folder,
        )
    offline = {"PIP_NO_INDEX": "1", "PIP_FIND_LINKS": wheels.as_uri()}
    tree = copy_tree(folder / "tree")
    (tree / "twisted" / "plugins" / "dropin.cache").write_bytes(b"")
    run(sys.executable, "-m", "build", "--outdir", folder / "dist", tree, cwd=folder, **offline)
    (sdist,) = (folder / "dist").glob("*.tar.gz")
    (wheel,) = (folder / "dist").glob("*.whl")
    return Distributions(tree, sdist, wheel, offline)


def test_wheel_contains_plugin_and_type_marker_but_no_twisted_files(built: Distributions) -> None:
    with zipfile.ZipFile(built.wheel) as archive:
        names = archive.namelist()
    assert "twisted/plugins/p2p_plugin.py" in names
    assert "twisted_p2p/py.typed" in names
    assert [name for name in names if name.startswith("twisted/")] == ["twisted/plugins/p2p_plugin.py"]
    assert [name for name in names if name.startswith("tests")] == []


def test_wheel_contains_every_module_and_static_file(built: Distributions) -> None:
    with zipfile.ZipFile(built.wheel) as archive:
        names = [name for name in archive.namelist() if name.startswith("twisted_p2p/")]
    files = [*(ROOT / "twisted_p2p").rglob("*.py"), *(ROOT / "twisted_p2p" / "web" / "static").iterdir()]
    packed = [name for name in names if name.endswith(".py") or "/static/" in name]
    assert sorted(packed) == sorted(path.relative_to(ROOT).as_posix() for path in files)


def test_sdist_contains_tests_docs_and_scripts_but_no_old_code_or_build_artefacts(built: Distributions) -> None:
    with tarfile.open(built.sdist) as archive:
        names = {member.name.partition("/")[2] for member in archive if member.isfile()}
    folders = {name.partition("/")[0] for name in names if "/" in name}
    assert {".ci", "docs", "tests", "twisted", "twisted_p2p"} <= folders
    assert {"CONTRIBUTING.md", "LICENSE", "README.md", "pyproject.toml", "setup.cfg", "setup.py"} <= names
    files = [path.relative_to(built.tree) for path in built.tree.rglob("*") if path.is_file()]
    own = {path.as_posix() for path in files if path.parts[0] in folders and not unwanted("", [*path.parts])}
    old_code = {path.relative_to(built.tree).as_posix() for path in built.tree.glob("tests/released/*/code.tar.xz")}
    assert old_code
    assert own - names == old_code
    assert [name for name in names if name.endswith(("dropin.cache", ".pyc"))] == []


def test_package_description_has_no_relative_links(built: Distributions) -> None:
    with zipfile.ZipFile(built.wheel) as archive:
        (name,) = (name for name in archive.namelist() if name.endswith(".dist-info/METADATA"))
        metadata = message_from_bytes(archive.read(name))
    text = metadata.get_payload()
    assert metadata["Description-Content-Type"] == "text/markdown"
    assert "from twisted_p2p import Network" in text
    assert re.findall(r"]\((?!https?://).*?\)", text) == []


@pytest.mark.parametrize("way", ["tree", "editable", "wheel"])
def test_twistd_lists_and_loads_the_plugin_after_installation(way: str, built: Distributions, tmp_path: Path) -> None:
    tree = copy_tree(tmp_path / "tree")
    venv.create(tmp_path / "venv", symlinks=True)
    programs = tmp_path / "venv" / "bin"
    what = {"tree": ["."], "editable": ["-e", "."], "wheel": [built.wheel]}[way]
    # Skip byte-compilation, because few of the installed modules are ever imported.
    pip("--python", programs / "python", "install", "-q", "--no-compile", *what, cwd=tree, **built.offline)
    if way != "editable":
        shutil.rmtree(tree)

    empty = tmp_path / "empty"
    empty.mkdir()
    where = run(programs / "python", "-c", "import twisted_p2p; print(twisted_p2p.__file__)", cwd=empty)
    assert Path(where.strip()).is_relative_to(tree if way == "editable" else tmp_path / "venv")
    assert re.search(r"^ +p2p +\S", run(programs / "twistd", "--help", cwd=empty), re.MULTILINE)
    assert "Usage: twistd" in run(programs / "twistd", "p2p", "--help", cwd=empty)


FROZEN = """
from urllib.request import urlopen
from twisted_p2p import Network
from twisted_p2p import __version__
with Network() as peer:
    print(len(urlopen(peer.open_page()).read()) > 1000, __version__)
"""
FROZEN_COMMAND = """
import os
from twisted_p2p.cli.entrypoint import main
from twisted_p2p.cli.member_commands import qr_lines
print(len(qr_lines("invitation")) > 10, flush=True)
os.environ.update(_ARGCOMPLETE="1", COMP_LINE="p2p invi", COMP_POINT="8", _ARGCOMPLETE_STDOUT_FILENAME="/dev/stdout")
main()
"""


def test_pyinstaller_bundle_has_the_page_the_version_qr_codes_and_completion(
    built: Distributions, tmp_path: Path
) -> None:
    from PyInstaller.depend.bindepend import get_python_library_path
    from PyInstaller.exceptions import PythonLibraryNotFoundError

    try:
        get_python_library_path()
    except PythonLibraryNotFoundError:
        pytest.skip("PyInstaller needs a Python with its shared library, which this one lacks")
    # PyInstaller finds the hook through the installed package's metadata.
    installed = tmp_path / "installed"
    pip("install", "-q", "--no-deps", "--no-compile", "--target", installed, built.wheel, cwd=tmp_path)
    (tmp_path / "chat.py").write_text(FROZEN + FROZEN_COMMAND, encoding="utf-8")
    left_out = [word for name in ("psycopg", "matplotlib", "numpy", "pytest") for word in ("--exclude-module", name)]
    make = (sys.executable, "-m", "PyInstaller", "-y", "--log-level", "ERROR", *left_out, "chat.py")
    run(*make, cwd=tmp_path, PYTHONPATH=str(installed))
    printed = run(tmp_path / "dist" / "chat" / "chat", cwd=tmp_path).split()
    assert printed == ["True", setting("metadata", "version"), "True", "invite"]
