"""Directories that the tests use as workspaces."""

import os
import subprocess
from collections.abc import Mapping
from pathlib import Path

GITIGNORE = """\ufeff*.log\r
# a comment
!keep.log
/build
cache/
data/
site/**/*.tmp
only/**
!only/kept
*.{js,map}
\\#hash
trailing   
[unclosed
"""  # noqa: W291
FILES = """
    a.py .hidden a.log keep.log build/x src/build/x cache src/cache/x data/rows data/debug.log
    site/a.tmp site/b/c/d.tmp site/e.md only/kept only/lost only/sub/kept a.js a.{js,map} #hash
    trailing notes.md outer.bak model/old größe/ü.txt src/b.log src/c.txt allow/a.py allow/d/b.py
    allow/d/c.txt a-b a.b a/b
"""


def write(directory: Path, files: Mapping[str, str]) -> None:
    for name, text in files.items():
        (directory / name).parent.mkdir(parents=True, exist_ok=True)
        (directory / name).write_bytes(text.encode())


def tricky_project(repository: Path) -> Path:
    """Creates a project in a subdirectory of a new Git repository, and returns its path."""
    subprocess.run(["git", "init", "--quiet", repository], check=True)
    project = repository / "project"
    write(repository, {".gitignore": "*.bak\n"})
    write(project, {name: name for name in [*FILES.split(), "long/" + "n" * 200, "a b"]})
    ignore_files = {
        ".gitignore": GITIGNORE,
        ".caprockignore": "!data/\nnotes.md\n",
        "src/.gitignore": "!b.log\n*.txt\n",
        "allow/.gitignore": "*\n!*/\n!*.py\n",
    }
    write(project, ignore_files)
    (project / os.fsdecode(b"latin-\xfc")).touch()
    (project / "empty").mkdir()
    (project / "a.py").chmod(0o775)
    (project / ".hidden").chmod(0o600)
    (project / "src/link").symlink_to("../a.py")
    (project / "allow/to-directory").symlink_to("d")
    os.link(project / "a.py", project / "twin.py")
    os.mkfifo(project / "pipe")
    return project
