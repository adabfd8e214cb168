"""The token of a CI pipeline, which the environment names."""

import base64
import json
import os
import subprocess
import time
from pathlib import Path

from .errors import CaprockError

COMMAND_SECONDS = 30
_VARIABLES = ("CAPROCK_TOKEN", "CAPROCK_TOKEN_FILE", "CAPROCK_TOKEN_COMMAND")
# The last token of each command, and when to run that command again.
_printed: dict[str, tuple[str, float]] = {}


def is_given() -> bool:
    return any(map(os.getenv, _VARIABLES))


def ca_file() -> str | None:
    """Returns the CA of the cluster that the token is for."""
    return (os.getenv("CAPROCK_CA_FILE") or None) if is_given() else None


def token() -> str | None:
    """Returns the current token. A file may change at any time."""
    text, path, command = map(os.getenv, _VARIABLES)
    if text:
        return text.strip()
    if path:
        try:
            return Path(path).read_text(encoding="utf-8-sig").strip()
        except (OSError, ValueError) as error:
            raise CaprockError(f"cannot read CAPROCK_TOKEN_FILE {path}: {error}") from error
    if not command:
        return None
    if command not in _printed or _printed[command][1] <= time.time():
        text = _output_of(command)
        _printed[command] = (text, (time.time() + _expiry(text)) / 2)
    return _printed[command][0]


def _output_of(command: str) -> str:
    try:
        output = subprocess.check_output(
            ["/bin/sh", "-c", command],
            stdin=subprocess.DEVNULL,
            env={**os.environ, "CAPROCK_TOKEN_COMMAND": ""},
            timeout=COMMAND_SECONDS,
        )
    # The messages of these errors quote the command, which may contain a secret.
    except subprocess.TimeoutExpired:
        cause = f"it did not finish within {COMMAND_SECONDS}s"
    except subprocess.CalledProcessError as error:
        cause = f"it failed with exit status {error.returncode}"
    else:
        return output.decode(errors="replace").strip()
    raise CaprockError(f"cannot run CAPROCK_TOKEN_COMMAND: {cause}")


def _expiry(jwt: str) -> float:
    try:
        return float(json.loads(base64.urlsafe_b64decode(jwt.split(".")[1] + "=="))["exp"])
    except (LookupError, TypeError, ValueError) as error:
        raise CaprockError("CAPROCK_TOKEN_COMMAND did not print a JWT") from error
