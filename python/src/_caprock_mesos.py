"""Keeps `from mesos import MesosClient` working beside Apache's `mesos.interface`.

That distribution puts an empty `mesos` module into `sys.modules` when Python starts, so
`mesos/__init__.py` of this package never runs. `caprock_mesos.start` calls `install` at startup
to add this package to that module. It does nothing where the other one is not installed.
"""

import os
import sys

# Every Python process imports this module, and few of them need these.
lazy from importlib.machinery import ModuleSpec, PathFinder

_DIRECTORY = os.path.join(os.path.dirname(os.path.abspath(__file__)), "mesos")


def _attribute(name: str) -> object:
    if name != "MesosClient":
        raise AttributeError(f"module 'mesos' has no attribute {name!r}")
    from mesos.client import MesosClient

    return MesosClient


def _join_namespace() -> bool:
    """Adds this package to the empty module. Returns whether there is such a module."""
    module = sys.modules.get("mesos")
    if module is None or not hasattr(module, "__path__") or "MesosClient" in vars(module):
        return False
    if _DIRECTORY not in module.__path__:
        module.__path__ = [*module.__path__, _DIRECTORY]
    vars(module).setdefault("__getattr__", _attribute)
    return True


class _Finder:
    """Handles a site directory that is added later. It runs after all other import finders."""

    @staticmethod
    def find_spec(name: str, path: object = None, target: object = None) -> ModuleSpec | None:
        if name.rpartition(".")[0] != "mesos" or not _join_namespace():
            return None
        return PathFinder.find_spec(name, [_DIRECTORY])


def install() -> None:
    if not _join_namespace():
        sys.meta_path.append(_Finder())
