"""Builds the manual with mdBook, and fails if one of its links leads nowhere.

    python3 packaging/manual.py DIRECTORY

Each page keeps its path in the repository, as HTML and as Markdown, because messages and alerts
name pages by that path. The table of contents is made from docs/README.md.
"""

import os
import re
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path
from urllib.parse import unquote

ROOT = Path(__file__).resolve().parent.parent
SHIPPED = ["docs", "examples", "CHANGELOG.md", "SECURITY.md", "NOTICE"]
CONTENTS = Path("docs/README.md")
LINK = re.compile(r"\[([^\[\]]*)\]\((?!\w+:)([^)#\s]+)(#[^)\s]*)?\)")
SETTINGS = """\
[book]
title = "The Caprock manual"

[build]
# These would rename README.md, and expand the templates in examples of job files.
use-default-preprocessors = false

[output.html]
no-section-label = true
smart-punctuation = false
print.enable = false
"""
# mdBook copies the first page here, where its relative links would lead nowhere.
INDEX = '<!doctype html><meta http-equiv="refresh" content="0; url=docs/README.html">\n'


def shipped_files() -> list[Path]:
    listed = subprocess.check_output(["git", "ls-files", *SHIPPED], cwd=ROOT, text=True)
    return [Path(line) for line in listed.splitlines()]


def read(path: Path) -> str:
    return (ROOT / path).read_text(encoding="utf-8")


def resolve(page: Path, link: str) -> Path:
    return Path(os.path.normpath(page.parent / link))


def table_of_contents(pages: list[Path]) -> Iterator[str]:
    left = [page for page in pages if page != CONTENTS]

    def entries(place: Path) -> Iterator[str]:
        for page in [page for page in left if page.is_relative_to(place)]:
            left.remove(page)
            yield f"- [{read(page).splitlines()[0].lstrip('# ')}]({page})\n"

    yield f"# Contents\n\n[Contents]({CONTENTS})\n"
    for part in read(CONTENTS).split("\n## ")[1:]:
        yield f"\n# {part.splitlines()[0]}\n\n"
        for link in LINK.finditer(part):
            yield from entries(resolve(CONTENTS, link[2]))
    yield "\n# Examples and policies\n\n"
    yield from entries(Path())


def with_shipped_links(page: Path, files: list[Path]) -> str:
    """A link to a directory leads to its first page, and one to the source code names its path."""

    def replace(link: re.Match[str]) -> str:
        target = resolve(page, link[2])
        if target in files or not (ROOT / target).exists():
            return link[0]
        for file in files:
            if file.parent == target and file.suffix == ".md":
                return f"[{link[1]}]({os.path.relpath(file, page.parent)})"
        return link[1] if str(target) in link[1] else f"{link[1]} (`{target}` in the source code)"

    return LINK.sub(replace, read(page))


def broken_links(book: Path, pages: list[Path]) -> Iterator[str]:
    built = [page.with_suffix(".html") for page in pages]
    texts = {page: read(book / page) for page in built}
    for page, text in texts.items():
        for link, anchor in re.findall(r'(?:href|src)="(?!\w+:)([^"#]*)#?([^"]*)"', text):
            target = resolve(page, unquote(link)) if link else page
            lacks_anchor = anchor and f'id="{anchor}"' not in texts.get(target, "")
            if lacks_anchor or not (book / target).exists():
                yield f"{page}: {link}#{anchor}"


def build(book: Path) -> None:
    files = shipped_files()
    pages = [file for file in files if file.suffix == ".md"]
    with tempfile.TemporaryDirectory() as work:
        source = Path(work, "src")
        for file in files:
            (source / file).parent.mkdir(parents=True, exist_ok=True)
            shutil.copyfile(ROOT / file, source / file)
            (source / file).chmod(0o755 if os.access(ROOT / file, os.X_OK) else 0o644)
        for page in pages:
            (source / page).write_text(with_shipped_links(page, files), encoding="utf-8")
        (source / "SUMMARY.md").write_text("".join(table_of_contents(pages)), encoding="utf-8")
        Path(work, "book.toml").write_text(SETTINGS, encoding="utf-8")
        subprocess.run(
            ["mdbook", "build", work], check=True, env=os.environ | {"MDBOOK_LOG": "warn"}
        )
        shutil.copytree(Path(work, "book"), book, dirs_exist_ok=True)
        for page in pages:
            shutil.copyfile(source / page, book / page)
    (book / "index.html").write_text(INDEX, encoding="utf-8")
    if broken := list(broken_links(book, pages)):
        sys.exit("\n  ".join(["manual: these links lead nowhere:", *broken]))


if __name__ == "__main__":
    if len(sys.argv) != 2 or sys.argv[1].startswith("-"):
        sys.exit(__doc__)
    build(Path(sys.argv[1]).resolve())
