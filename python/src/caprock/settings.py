"""Finds the cluster, the team and the credentials that a client's arguments leave open.

The masters are those of the arguments, the environment, the task, or else the CLI's context.
"""

import os
import queue
import socket
import ssl
import threading
import tomllib
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Any
from urllib.parse import SplitResult, urlsplit

from . import bearer, resolver
from .certificate_login import CertificateLogin
from .cli_login import CliLogin
from .errors import BadAddress, CaprockError
from .masters import Addresses, Masters
from .members_file import MembersFile
from .transport import CONNECT_SECONDS, File, Tls

# Marks the URL of a task's agent in $CAPROCK_DISCOVERY, which answers only lookups.
AGENT_LOOKUP = "/task-lookup/"


@dataclass
class Settings:
    addresses: list[str]
    # The addresses with the scheme that the credentials imply.
    urls: list[str]
    tls: Tls
    credentials: tuple[str, str] | None
    team: str | None
    # The token with which a task discovers services.
    task_token: Path | None = None

    def masters(self) -> Masters:
        directory = _directory()
        store = (
            None if directory is None else MembersFile(directory / "members.json", self.addresses)
        )
        return Masters(self.urls, store=store, names=resolver.SHARED)


def find(
    masters: Addresses | None,
    credentials: tuple[str, str] | None = None,
    ca_file: File | None = None,
    cert_file: File | None = None,
    key_file: File | None = None,
) -> Settings:
    named = os.getenv("CAPROCK_CONTEXT") or None
    lookups = os.getenv("CAPROCK_DISCOVERY", "").split()
    of_task = [url.rpartition("/services")[0] for url in lookups if AGENT_LOOKUP not in url]
    wanted = masters
    if wanted is None and named is None:
        wanted = os.getenv("CAPROCK_MASTERS") or of_task or None
    addresses = None if wanted is None else _list(wanted)
    name, context = _context(named, addresses)
    if addresses is None:
        if not context:
            raise BadAddress(
                "no masters given: pass their addresses, set CAPROCK_MASTERS, or select a context "
                "with `caprock context use`"
            )
        addresses = _list(context["masters"])
    team = os.getenv("CAPROCK_TEAM") or context.get("team")
    ca_file = ca_file or bearer.ca_file() or context.get("ca_file")

    # The token of a task must not go to any other cluster.
    tokens = (
        os.getenv("CAPROCK_TOKENS") if masters is None and _are_among(addresses, of_task) else None
    )
    # The file is empty if the masters have TLS off.
    if tokens and ca_file is None and os.path.isfile(of_masters := Path(tokens, "ca.pem")):
        ca_file = of_masters if of_masters.stat().st_size else None
    task_token = Path(tokens, "token") if tokens and not (credentials or cert_file) else None

    def settings(tls: Tls, password: tuple[str, str] | None = credentials) -> Settings:
        return Settings(
            addresses, tls.urls(addresses), tls, password, team, None if password else task_token
        )

    if credentials or cert_file or key_file or bearer.is_given():
        return settings(Tls(ca_file, cert_file, key_file))
    directory = _identity_directory(name, context)
    if context and directory and os.path.isfile(directory / "authorities.pem"):
        ca_file = ca_file or directory / "authorities.pem"
    if "principal" in context:
        return settings(Tls(ca_file), (context["principal"], _password(context)))
    if "client_cert" in context:
        return settings(Tls(ca_file, context["client_cert"], context.get("client_key")))
    if directory is not None:
        if os.path.isfile(directory / "identity.pem"):
            certificate = CertificateLogin(directory, ca_file)
            tls = Tls(context=certificate)
            # Outside a context, nothing says for which cluster the certificate is.
            if context or (masters is None and _may_be_trusted(tls, addresses)):
                certificate.keep_valid(addresses)
                return settings(tls)
        elif CliLogin.exists_in(directory):
            login = CliLogin(directory, name)
            is_plaintext = any(it.startswith("http://") for it in addresses)
            if _are_among(addresses, login.masters) and not (is_plaintext and login.authorities):
                return settings(Tls(ca_file, ca_data=login.authorities, token=login.token))
    return settings(Tls(ca_file, token=_reader(task_token) if task_token else bearer.token))


def agent_lookup() -> SplitResult | None:
    """Returns the URL for lookups in a task whose environment names no other cluster or login."""
    if os.getenv("CAPROCK_CONTEXT") or os.getenv("CAPROCK_MASTERS") or bearer.is_given():
        return None
    urls = os.getenv("CAPROCK_DISCOVERY", "").split()
    return next((urlsplit(url) for url in urls if AGENT_LOOKUP in url), None)


def _list(addresses: Addresses) -> list[str]:
    parts = addresses.split(",") if isinstance(addresses, str) else addresses
    return [part.strip() for part in parts if part.strip()]


def _are_among(some: list[str], others: list[str]) -> bool:
    def hosts(addresses: list[str]) -> set[str]:
        return {address.rpartition("://")[2].rstrip("/") for address in addresses}

    return bool(some) and hosts(some) <= hosts(others)


def _directory() -> Path | None:
    base, home = os.getenv("XDG_CONFIG_HOME"), os.getenv("HOME")
    return Path(base, "caprock") if base else Path(home, ".config/caprock") if home else None


def _context(named: str | None, addresses: list[str] | None) -> tuple[str | None, dict[str, Any]]:
    """Returns the context that applies. It applies only to its own masters."""
    directory = _directory()
    file: dict[str, Any] = {}
    if directory is not None and os.path.isfile(path := directory / "contexts.toml"):
        try:
            file = tomllib.loads(path.read_text(encoding="utf-8-sig"))
        except (OSError, ValueError) as error:
            raise CaprockError(f"cannot read the contexts in {path}: {error}") from error
    name = named or file.get("current")
    if name is None:
        return None, {}
    context = file.get("contexts", {}).get(name)
    if context is None or "masters" not in context:
        raise CaprockError(f"unknown context '{name}': see `caprock context list`")
    applies = addresses is None or _are_among(addresses, context["masters"])
    return (name, context) if applies else (None, {})


def _identity_directory(name: str | None, context: dict[str, Any]) -> Path | None:
    of_environment = None if os.getenv("CAPROCK_CONTEXT") else os.getenv("CAPROCK_IDENTITY")
    if given := of_environment or context.get("identity"):
        return None if given == "none" else Path(given)
    directory = _directory()
    if directory is None:
        return None
    return directory / "contexts" / name if name else directory / "identity"


def _password(context: dict[str, Any]) -> str:
    if "secret_file" in context:
        return _reader(Path(context["secret_file"]))()
    if secret := os.getenv("CAPROCK_SECRET"):
        return secret
    raise CaprockError(f"principal '{context['principal']}' has no password: set CAPROCK_SECRET")


def _reader(path: Path) -> Callable[[], str]:
    def read() -> str:
        try:
            return path.read_text(encoding="utf-8-sig").rstrip("\r\n")
        except (OSError, ValueError) as error:
            raise CaprockError(f"cannot read {path}: {error}") from error

    return read


def _may_be_trusted(tls: Tls, addresses: list[str]) -> bool:
    """Returns False if the first master that answers has no certificate from the trusted CA."""
    urls = [urlsplit(url) for url in Masters(addresses, "https").urls]
    if urls[0].scheme != "https":
        return False
    verdicts: queue.Queue[bool | None] = queue.Queue()

    def ask(url: SplitResult) -> None:
        verdicts.put(_is_trusted(tls, url))

    # All are asked concurrently, so that a silent master costs no time.
    for url in urls:
        threading.Thread(target=ask, args=(url,), name="caprock-trust", daemon=True).start()
    return next((it for it in (verdicts.get() for _ in urls) if it is not None), True)


def _is_trusted(tls: Tls, url: SplitResult) -> bool | None:
    """Returns None if the master does not answer."""
    assert tls.context is not None
    try:
        connection = socket.create_connection((url.hostname, url.port or 0), CONNECT_SECONDS)
    except OSError, ValueError:
        return None
    try:
        with connection, tls.context.wrap_socket(connection, server_hostname=url.hostname):
            return True
    except ssl.SSLError, ConnectionError, ValueError:
        return False
    except OSError:
        return None
