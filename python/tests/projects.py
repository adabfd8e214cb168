"""Directories that the tests use as workspaces."""

import os
import random
import stat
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


PLAIN_NAMES = r"a b A ab a.o b.log lib core.1 .env é a] [a] a* #a !a a\b {a,b} -"
NAMES = [*PLAIN_NAMES.split(), "a b", "a ", "a\nb", os.fsdecode(b"\xff"), "n" * 120]
PLAIN_PIECES = r"""
    a b A lib * * *.o *.log ? ?? .env é [ab] [!a] [a-c]* [^b-] a[\]] []a]* [a core.[[:digit:]]
    [[:alpha:]]* [[:nothing:]] a\* \#a \!a a\\b {a,b} a*b* *a*b ** *** a\
"""
PIECES = [*PLAIN_PIECES.split(), "a b", "a\\ ", "a  ", "a\t"]


def git(directory: Path, *arguments: str | Path) -> list[str]:
    settings = ["user.name=a", "user.email=a@example.com", "protocol.file.allow=always"]
    options = [word for it in settings for word in ("-c", it)]
    command = ["git", "--literal-pathspecs", *options, *arguments]
    done = subprocess.run(command, cwd=directory, capture_output=True, check=True)
    return [it for it in os.fsdecode(done.stdout).split("\0") if it]


def files_of_git(directory: Path) -> set[str]:
    """Returns what Git tracks or does not ignore, and the same of each repository in it."""
    found: set[str] = set()
    for listed in git(directory, "ls-files", "-z", "--cached", "--others", "--exclude-standard"):
        name = listed.rstrip("/")
        if (directory / name / ".git").exists():
            found |= {f"{name}/{it}" for it in files_of_git(directory / name)}
        elif os.path.lexists(directory / name):
            found.add(name)
    return found


def describe(directory: Path, name: str) -> tuple[int, bytes, int]:
    """Returns the mode, the content and the time of a file or a link."""
    path = directory / name
    status = path.lstat()
    is_link = stat.S_ISLNK(status.st_mode)
    content = os.fsencode(os.readlink(path)) if is_link else path.read_bytes()
    return status.st_mode, content, status.st_mtime_ns


def _patterns(dice: random.Random, count: int) -> bytes:
    def line() -> str:
        body = "/".join(dice.choices(PIECES, k=dice.choice([1, 1, 1, 2, 3])))
        return dice.choice(["", "", "", "!", "/", "!/"]) + body + dice.choice(["", "", "", "/"])

    return os.fsencode(dice.choice(["\n", "\r\n"]).join(line() for _ in range(count)) + "\n")


def _fill(directory: Path, dice: random.Random, depth: int) -> list[Path]:
    directory.mkdir(parents=True)
    if dice.random() < (0.9 if depth == 2 else 0.2):
        (directory / ".gitignore").write_bytes(_patterns(dice, dice.randint(1, 4)))
    files = []
    for name in dice.sample(NAMES, 2 + 2 * depth):
        if depth and dice.random() < 0.3:
            files += _fill(directory / name, dice, depth - 1)
            continue
        files.append(directory / name)
        files[-1].write_bytes(dice.randbytes(dice.choice([0, 1, 512, 3000])))
        files[-1].chmod(dice.choice([0o644, 0o755, 0o600]))
    return files


def _repository(top: Path, dice: random.Random, size: int) -> None:
    files = [it for number in range(size) for it in _fill(top / f"part-{number}", dice, 2)]
    git(top, "init", "--quiet")
    (top / ".git/info/exclude").write_text("b.log\n")
    git(top, "add", "--force", "--", *dice.sample(files, len(files) // 5))
    git(top, "commit", "--quiet", "--allow-empty", "--message", "first")
    for path in dice.sample(files, len(files) // 20):
        path.unlink()


def generated_project(directory: Path, seed: int, size: int) -> Path:
    """Creates a checkout with ignore files, a submodule, a nested repository, links and odd names.

    An odd seed gives a linked worktree. The user's ignore file is in `DIRECTORY/git`.
    """
    dice, project = random.Random(seed), directory / "project"
    write(directory, {"git/ignore": ".env\n"})
    _repository(directory / "library", dice, 2)
    _repository(project, dice, size)
    if seed % 2:
        git(project, "worktree", "add", "--quiet", "../linked")
        project = directory / "linked"
        for number in range(size):
            _fill(project / f"new-{number}", dice, 2)
    git(project, "submodule", "--quiet", "add", directory / "library", "vendor")
    _fill(project / "vendor/untracked", dice, 2)
    _repository(project / "nested", dice, 2)
    (project / ".gitignore").write_text("lib/\n*.o\n")
    names = sorted(files_of_git(project))
    for number, name in enumerate(dice.sample(names, 4)):
        (project / f"link-{number}").symlink_to(name)
    for name in sorted(files_of_git(project)):
        time = dice.randrange(10**18, 17 * 10**17)
        os.utime(project / name, ns=(time, time), follow_symlinks=False)
    return project
