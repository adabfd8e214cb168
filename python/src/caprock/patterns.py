"""The patterns of gitignore(5), which match bytes. The glob libraries differ from Git."""

import os
import re
import string
from collections.abc import Iterable
from pathlib import Path
from typing import NamedTuple

from .errors import CaprockError

GRAPHIC = string.ascii_letters + string.digits + string.punctuation
NAMED_CLASSES = {
    b"alnum": string.ascii_letters + string.digits,
    b"alpha": string.ascii_letters,
    b"blank": " \t",
    b"cntrl": "".join(map(chr, [*range(32), 127])),
    b"digit": string.digits,
    b"graph": GRAPHIC,
    b"lower": string.ascii_lowercase,
    b"print": GRAPHIC + " ",
    b"punct": string.punctuation,
    b"space": " \t\n\r",
    b"upper": string.ascii_uppercase,
    b"xdigit": string.hexdigits,
}
STAR = rb"[^/]*"
SLASH = ord("/")


class _Line(NamedTuple):
    pattern: re.Pattern[bytes]
    is_negated: bool
    needs_directory: bool


class Patterns:
    """The lines of one ignore file, which are relative to `base`."""

    def __init__(self, lines: Iterable[bytes], base: Path, ignores_case: bool = False) -> None:
        self._depth, self._ignores_case = len(base.parts), ignores_case
        parsed = (_parse(it.lower() if ignores_case else it) for it in lines)
        self._lines = [it for it in parsed if it][::-1]

    @staticmethod
    def read(file: Path, base: Path, ignores_case: bool) -> tuple[Patterns, ...]:
        """Returns the patterns of a file, if it exists."""
        if not file.is_file():
            return ()
        text = file.read_bytes().removeprefix("\ufeff".encode())
        # PowerShell writes UTF-16, in which no pattern would match.
        if b"\0" in text:
            raise CaprockError(f"{file} is not UTF-8: save it as UTF-8")
        # Otherwise a carriage return may be part of a name, as in the pattern for macOS' icons.
        return (Patterns(text.split(b"\n" if b"\n" in text else b"\r"), base, ignores_case),)

    def ignores(self, path: Path, is_directory: bool) -> bool | None:
        """Returns whether the last line that matches a path below `base` ignores it."""
        name = os.fsencode("/".join(path.parts[self._depth :]))
        name = name.lower() if self._ignores_case else name
        for line in self._lines:
            if (is_directory or not line.needs_directory) and line.pattern.fullmatch(name):
                return not line.is_negated
        return None


def line_for(name: str) -> str:
    """Returns the line of an ignore file that names a path below it."""
    return "/" + re.sub(r"[\[\\]| $", r"\\\g<0>", name)


def _parse(line: bytes) -> _Line | None:
    """Returns None for a comment, and for a malformed pattern, which matches nothing."""
    line = line.removesuffix(b"\r")
    trimmed = line.rstrip(b" ")
    is_escaped = (len(trimmed) - len(trimmed.rstrip(b"\\"))) % 2
    line = line[: len(trimmed) + is_escaped]
    if not line or line.startswith(b"#"):
        return None
    body = line.removeprefix(b"!").removesuffix(b"/")
    try:
        parts = _parts(list(body.removeprefix(b"/")))
    except LookupError:
        return None
    pieces = [] if b"/" in body else [rb"(?:.*/)?"]
    for position, part in enumerate(parts, 1):
        is_last = position == len(parts)
        if len(part) > 1 and set(part) == {STAR}:
            pieces.append(rb".+" if is_last else rb"(?:.*/)?")
        else:
            pieces.append(_without_backtracking(part) + (b"" if is_last else b"/"))
    pattern = re.compile(b"".join(pieces), re.DOTALL)
    return _Line(pattern, line.startswith(b"!"), line.endswith(b"/"))


def _without_backtracking(tokens: list[bytes]) -> bytes:
    """The text between two stars may take its first place, so no name takes exponential time."""
    runs = [b""]
    for token in tokens:
        if token == STAR:
            runs.append(b"")
        else:
            runs[-1] += token
    middle = b"".join(rb"(?>[^/]*?%b)" % it for it in runs[1:-1])
    return runs[0] + middle + (STAR + runs[-1] if len(runs) > 1 else b"")


def _parts(text: list[int]) -> list[list[bytes]]:
    """Translates each element of a pattern, and splits it at its slashes."""
    parts: list[list[bytes]] = [[]]
    while text:
        byte = text.pop(0)
        if byte == ord("*"):
            parts[-1].append(STAR)
        elif byte == ord("?"):
            parts[-1].append(rb"[^/]")
        elif byte == ord("["):
            members = b"".join(rb"\x%02x" % it for it in sorted(_take_class(text) - {SLASH}))
            parts[-1].append(b"[%b]" % members if members else rb"(?!)")
        elif (literal := text.pop(0) if byte == ord("\\") else byte) == SLASH:
            parts.append([])
        else:
            parts[-1].append(re.escape(bytes([literal])))
    return parts


def _take_class(text: list[int]) -> set[int]:
    """Removes what follows the opening bracket of a class, and returns its members."""
    is_negated = text[0] in b"!^"
    del text[:is_negated]
    members: set[int] = set()
    previous, is_first = None, True
    while (byte := text.pop(0)) != ord("]") or is_first:
        is_first = False
        if byte == ord("[") and (named := re.match(rb":([^]]*):]", bytes(text))):
            members.update(NAMED_CLASSES[named[1]].encode())
            del text[: named.end()]
            previous = None
            continue
        start = previous if byte == ord("-") and text[0] != ord("]") else None
        if start is not None:
            byte = text.pop(0)
        if byte == ord("\\"):
            byte = text.pop(0)
        members.update(range(byte if start is None else start, byte + 1))
        previous = byte if start is None else None
    return set(range(256)) - members if is_negated else members
