"""Finds the address of a name that accepts a connection first, as in RFC 8305.

A request cannot take part in the race itself, because it must not be sent twice.
"""

import contextlib
import itertools
import os
import selectors
import socket
import time

# The head start of each address over the next one.
DELAY_SECONDS = 0.25


def first_to_accept(addresses: list[str], port: int, connect_seconds: float) -> str:
    """Raises OSError if no address accepts."""
    waiting = _alternating(addresses)
    deadline = time.monotonic() + (len(addresses) - 1) * DELAY_SECONDS + connect_seconds
    error = OSError("no address")
    with contextlib.ExitStack() as sockets, selectors.DefaultSelector() as selector:
        while waiting or selector.get_map():
            if waiting:
                address = waiting.pop(0)
                try:
                    selector.register(
                        _connect(address, port, sockets), selectors.EVENT_WRITE, address
                    )
                except OSError as failure:
                    error = failure
                    continue
            finished = selector.select(DELAY_SECONDS if waiting else deadline - time.monotonic())
            if not finished and not waiting:
                raise TimeoutError("timed out")
            for key, _ in finished:
                assert isinstance(key.fileobj, socket.socket)
                code = key.fileobj.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR)
                if code == 0:
                    return str(key.data)
                error = OSError(code, os.strerror(code))
                selector.unregister(key.fileobj)
    raise error


def _connect(address: str, port: int, sockets: contextlib.ExitStack) -> socket.socket:
    """Starts to connect."""
    family, kind, _, _, target = socket.getaddrinfo(address, port, type=socket.SOCK_STREAM)[0]
    created = sockets.enter_context(socket.socket(family, kind))
    created.setblocking(False)
    with contextlib.suppress(BlockingIOError):
        created.connect(target)
    return created


def _alternating(addresses: list[str]) -> list[str]:
    """Alternates between IPv4 and IPv6, because a firewall often drops all of one protocol."""
    same = [it for it in addresses if (":" in it) == (":" in addresses[0])]
    other = [it for it in addresses if it not in same]
    return [it for pair in itertools.zip_longest(same, other) for it in pair if it]
