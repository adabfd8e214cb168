"""Runs commands on a cluster without writing a scheduler."""

import pkgutil

from .client import MesosClient

# Apache's `mesos.interface` may be installed in another directory.
__path__ = pkgutil.extend_path(__path__, __name__)

__all__ = ["MesosClient"]
