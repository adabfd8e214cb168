"""The certificate that `caprock login` has stored. Only the CLI renews it, so that all take turns.

The CLI writes the time of its next check, and any warning, to `renewal.json` beside it.
"""

import base64
import json
import logging
import os
import ssl
import subprocess
import threading
import time
import weakref
from pathlib import Path
from typing import Any

from . import cli_login
from .errors import CaprockError
from .transport import File, Tls

log = logging.getLogger("caprock")
# The bounds of the pause between two looks at `renewal.json`.
_PAUSE_SECONDS = (1.0, 15.0)
_RUN_SECONDS = 20


class CertificateLogin(ssl.SSLContext):
    """Gives each new connection the certificate and the CAs that are stored at that time.

    OpenSSL cannot change a context that other threads use, so this one passes connections on to
    another, which it replaces.
    """

    def __new__(cls, directory: Path, ca_file: File | None) -> CertificateLogin:
        return super().__new__(cls, ssl.PROTOCOL_TLS_CLIENT)

    def __init__(self, directory: Path, ca_file: File | None) -> None:
        self._directory = directory
        self._files = (ca_file or directory / "authorities.pem", directory / "identity.pem")
        self._lock = threading.Lock()
        self._warning: str | None = None
        self._identity = _identity_in(self._files[1])
        try:
            self._version, self._inner = self._load()
        except CaprockError:
            # OpenSSL opens the file twice, and a renewal may have come between.
            self._version, self._inner = self._load()

    def wrap_socket(self, *args: Any, **kwargs: Any) -> ssl.SSLSocket:
        return self._current().wrap_socket(*args, **kwargs)

    def wrap_bio(self, *args: Any, **kwargs: Any) -> ssl.SSLObject:
        return self._current().wrap_bio(*args, **kwargs)

    def keep_valid(self, masters: list[str]) -> None:
        """Lets the CLI renew the login now, and whenever that is due while this object exists."""
        if self._check(masters) is not None:
            arguments = (weakref.ref(self), masters)
            threading.Thread(
                target=_keep, args=arguments, name="caprock-login", daemon=True
            ).start()

    def _versions(self) -> list[tuple[int, int] | None]:
        def version(path: File) -> tuple[int, int] | None:
            try:
                status = os.stat(path)
            except OSError:
                return None
            return status.st_ino, status.st_mtime_ns

        return [version(path) for path in self._files]

    def _load(self) -> tuple[list[tuple[int, int] | None], ssl.SSLContext]:
        version, context = self._versions(), Tls(*self._files).context
        assert context is not None
        context.set_alpn_protocols(["http/1.1"])
        return version, context

    def _current(self) -> ssl.SSLContext:
        with self._lock:
            # A program must not continue as the next person who logs in.
            if self._versions() != self._version and _identity_in(self._files[1]) == self._identity:
                try:
                    self._version, self._inner = self._load()
                except CaprockError as error:
                    # The next connection tries again.
                    log.debug("keeping the previous certificate: %s", error)
            return self._inner

    def _state(self) -> dict[str, Any] | None:
        """Returns None if the CLI has never checked this login."""
        try:
            state = json.loads((self._directory / "renewal.json").read_bytes())
            return {"check_at": float(state["check_at"])} | {
                name: state[name] for name in ("warning", "program")
            }
        except OSError, LookupError, TypeError, ValueError:
            return None

    def _is_own(self) -> bool:
        """The directory of another user must not choose a program for this one."""
        try:
            return all(
                os.stat(it).st_uid == os.geteuid() for it in (self._directory, self._files[1])
            )
        except OSError:
            return False

    def _check(self, masters: list[str]) -> float | None:
        """Returns the time of the next check, or None if the CLI does not keep this login."""
        if not self._is_own():
            return None
        state = self._state()
        problem = None
        if state is None or state["check_at"] <= time.time():
            problem = self._run(state["program"] if state else None, masters)
            state = self._state()
        if state is None:
            return None
        warning = problem or state["warning"]
        if warning and warning != self._warning:
            log.warning("%s", warning)
        self._warning = warning
        return float(state["check_at"])

    def _run(self, program: str | None, masters: list[str]) -> str | None:
        """Runs a command, which checks its login like any other. Returns why it could not run."""
        arguments = ["whoami", "--timeout=0s", f"--identity={self._directory}"]
        try:
            cli_login.run(program, [*arguments, f"--masters={','.join(masters)}"], _RUN_SECONDS)
        except (OSError, subprocess.TimeoutExpired) as error:
            return f"cannot renew your login: {error}"
        return None


def _identity_in(path: File) -> bytes | None:
    """Returns the URI that names a certificate's owner. In DER, its length precedes it."""
    try:
        text = Path(path).read_text(encoding="ascii")
        der = base64.b64decode(text.split("-----BEGIN CERTIFICATE-----")[1].partition("-")[0])
        start = der.index(b"caprock://")
    except OSError, LookupError, ValueError:
        return None
    return der[start : start + der[start - 1]]


def _keep(login: weakref.ref[CertificateLogin], masters: list[str]) -> None:
    shortest, longest = _PAUSE_SECONDS
    pause = shortest
    while True:
        time.sleep(pause)
        alive = login()
        due_at = None if alive is None else alive._check(masters)
        del alive
        if due_at is None:
            return
        # A time in the past means that the CLI has failed, or that the login has expired.
        left = due_at - time.time()
        pause = min(max(left, shortest), longest) if left > -shortest else longest
