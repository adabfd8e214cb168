"""Adds the `caprock` binary to the wheel if CAPROCK_PROGRAM names it, as script/package does.

CAPROCK_NOTICES then names the directory with the binary's licence notices, and CAPROCK_MANUAL
the one with the manual.
Without the binary, the wheel contains only the library, which is platform-independent.
"""

import os
import sysconfig
from typing import Any

from hatchling.builders.hooks.plugin.interface import BuildHookInterface


class ProgramHook(BuildHookInterface):  # type: ignore[type-arg]
    def initialize(self, version: str, build_data: dict[str, Any]) -> None:
        program = os.environ.get("CAPROCK_PROGRAM")
        if not program or version == "editable":
            return
        platform = sysconfig.get_platform().replace("-", "_").replace(".", "_")
        build_data["tag"] = f"py3-none-{platform}"
        build_data["pure_python"] = False
        build_data["shared_scripts"] = {os.path.abspath(program): "caprock"}
        if manual := os.environ.get("CAPROCK_MANUAL"):
            build_data["shared_data"] = {manual: "share/doc/caprock"}
        licenses = f"caprock-{self.metadata.version}.dist-info/licenses"
        build_data["force_include"][os.environ["CAPROCK_NOTICES"]] = licenses
