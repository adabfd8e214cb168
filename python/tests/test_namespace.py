"""`mesos` is shared with Apache's distributions, which declare it as a namespace package."""

import subprocess
import sys
from pathlib import Path

import pytest

# What the `-nspkg.pth` file of such a distribution does when Python starts.
EMPTY_MODULE = """
import sys, types
sys.modules["mesos"] = types.ModuleType("mesos")
sys.modules["mesos"].__path__ = [sys.argv[1] + "/mesos"]
"""
SETUPS = {
    "site directory added later": EMPTY_MODULE,
    "site directory read earlier": EMPTY_MODULE
    + "import _caprock_mesos; _caprock_mesos.install()\n"
    + "import mesos; mesos.MesosClient",
    "search path": "import sys; sys.path.append(sys.argv[1])",
}
IMPORTS = ["from mesos import MesosClient", "from mesos.constants import TaskState"]


@pytest.mark.parametrize("statement", IMPORTS)
@pytest.mark.parametrize("setup", SETUPS)
def test_both_distributions_can_be_imported(setup: str, statement: str, tmp_path: Path) -> None:
    (tmp_path / "mesos").mkdir()
    (tmp_path / "mesos" / "interface.py").write_text("Scheduler = object")
    program = f"{SETUPS[setup]}\n{statement}\nfrom mesos.interface import Scheduler"
    subprocess.run([sys.executable, "-c", program, str(tmp_path)], check=True, timeout=60)
