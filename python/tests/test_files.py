"""The selection of a workspace's files and the unpacking of a copy, without a cluster."""

import io
import os
import tarfile
import time
from pathlib import Path

import pytest
from projects import files_of_git, generated_project, git, tricky_project, write

from caprock import BadAnswer, CaprockError, IncompleteCopy, copying, times, workspace
from caprock.workspace import Workspace


def selected(directory: Path, *results: str) -> set[str]:
    entries = Workspace.select(directory, frozenset(results)).entries
    return {name for name, entry in entries.items() if not entry.isdir()}


@pytest.mark.parametrize("seed", range(4))
def test_selection_is_that_of_git(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, seed: int
) -> None:
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    project = generated_project(tmp_path, seed, 40)
    assert selected(project) == files_of_git(project)
    assert selected(project / "part-1") == files_of_git(project / "part-1")


def test_commit_is_read_without_running_programs_of_the_repository(tmp_path: Path) -> None:
    def checkout() -> tuple[str | None, bool]:
        files = Workspace.select(tmp_path, frozenset())
        return files.commit, files.is_dirty

    write(tmp_path, {"a": "1", ".gitattributes": "* filter=own", ".gitignore": "dist"})
    git(tmp_path, "init", "--quiet")
    assert checkout() == (None, False)
    git(tmp_path, "add", ".")
    git(tmp_path, "commit", "--quiet", "--message", "first")
    commit = git(tmp_path, "rev-parse", "HEAD")[0].strip()
    for key in ("core.fsmonitor", "filter.own.clean", "filter.own.process"):
        git(tmp_path, "config", key, f"touch {tmp_path}/.git/ran; false")
    write(tmp_path, {"a": "1", "dist/a.js": ""})
    assert checkout() == (commit, False)
    assert Workspace.select(tmp_path / "dist", frozenset()).commit is None
    write(tmp_path, {"a": "2"})
    assert checkout() == (commit, True)
    assert not (tmp_path / ".git/ran").exists()


def test_owner_decides_about_a_result_or_a_link_to_an_ignored_file(tmp_path: Path) -> None:
    write(tmp_path, {"ledger": "", "out/a.log": "", ".gitignore": "*.log"})
    assert "out" not in Workspace.select(tmp_path, frozenset({"out"})).entries
    with pytest.raises(CaprockError, match="or !/ledger to send it"):
        selected(tmp_path, "ledger")
    (tmp_path / "latest").symlink_to("out/a.log")
    with pytest.raises(CaprockError, match=r"add the line !/out/a\.log"):
        selected(tmp_path)
    write(tmp_path, {".caprockignore": "!/ledger\n!/out/a.log"})
    assert {"ledger", "latest", "out/a.log"} <= selected(tmp_path, "ledger")


def test_task_submits_its_workspace_without_the_files_of_its_agent(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    names = ["stdout", "stderr.1", "inputs/a/b", "key", "kept.csv", "new.csv", "new.txt"]
    write(tmp_path, {".gitignore": "*.csv", **dict.fromkeys(names, "")})
    monkeypatch.setenv("MESOS_SANDBOX", str(tmp_path))
    monkeypatch.setenv("CAPROCK_SANDBOX_IGNORE", "!/kept.csv:/inputs:/key")
    assert selected(tmp_path) == {".gitignore", "kept.csv", "new.txt"}


def test_caprockignore_includes_a_directory_but_not_what_is_ignored_in_it(tmp_path: Path) -> None:
    names = selected(tricky_project(tmp_path))
    assert {"data/rows", "keep.log"} <= names
    assert not {"data/debug.log", "notes.md"} & names


@pytest.mark.parametrize("patterns", [b"key\ntoken\n", b"key\r\ntoken\r\n", b"key\rtoken\r"])
def test_ignore_file_may_have_any_line_ends(tmp_path: Path, patterns: bytes) -> None:
    write(tmp_path, {"key": "", "token": ""})
    (tmp_path / ".gitignore").write_bytes(patterns)
    assert selected(tmp_path) == {".gitignore"}


def test_unusable_workspace_is_refused(tmp_path: Path) -> None:
    write(tmp_path, {".gitignore": "*"})
    with pytest.raises(CaprockError, match=r"all files .* are ignored"):
        selected(tmp_path)
    (tmp_path / ".gitignore").write_text("secret", encoding="utf-16")
    with pytest.raises(CaprockError, match="is not UTF-8"):
        selected(tmp_path)
    write(tmp_path, {".gitignore": "", "inputs/train/old": ""})
    files = Workspace.select(tmp_path, frozenset())
    files.check_inputs({"name": "other", "results": ["out"]})
    with pytest.raises(CaprockError, match="contains 'inputs/train'"):
        files.check_inputs({"name": "train", "results": ["out"]})
    (tmp_path / "up").symlink_to("../elsewhere")
    with pytest.raises(CaprockError, match="outside the workspace"):
        selected(tmp_path)


def test_scripts_are_executable_on_a_system_without_modes(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(workspace, "HAS_MODES", False)
    write(tmp_path, {"bin/run": "#!/bin/sh\n", "data": "1"})
    packed = io.BytesIO()
    Workspace.select(tmp_path, frozenset()).pack(packed)
    with tarfile.open(fileobj=io.BytesIO(packed.getvalue())) as tar:
        modes = {it.name: it.mode for it in tar}
        script = tar.extractfile("bin/run")
        assert script is not None and script.read() == b"#!/bin/sh\n"
    assert modes == {"bin": 0o755, "bin/run": 0o755, "data": 0o644}


def archive(*names: str) -> bytes:
    """Names are `DIRECTORY/`, `LINK>TARGET`, or files with the content `text`."""
    data = b""
    for name in names:
        path, _, target = name.partition(">")
        entry, content = tarfile.TarInfo(path), b""
        if target:
            entry.type, entry.linkname = tarfile.SYMTYPE, target
        elif name.endswith("/"):
            entry.type = tarfile.DIRTYPE
        else:
            entry.size, entry.mode, content = 4, 0o755, b"text".ljust(512, b"\0")
        data += entry.tobuf(tarfile.GNU_FORMAT) + content
    return data + copying.END


def test_existing_directory_receives_the_copy_and_a_new_name_becomes_it(tmp_path: Path) -> None:
    def copy(data: bytes, top: str | None, name: str) -> Path:
        return copying.unpack(io.BytesIO(data), top, tmp_path / name).relative_to(tmp_path)

    assert copy(archive("out/", "out/run"), "out", "new") == Path("new")
    assert copy(archive("out/", "out/run"), "out", "new") == Path("new/out")
    assert copy(archive("run"), "run", "file") == Path("file")
    assert copy(archive("3/run"), None, "all") == Path("all")
    assert copy(archive(), None, "empty") == Path("empty")
    for path in ["new/run", "new/out/run", "file", "all/3/run"]:
        assert (tmp_path / path).read_text() == "text"
        assert os.access(tmp_path / path, os.X_OK)


def test_nothing_is_written_outside_the_destination(tmp_path: Path) -> None:
    (tmp_path / "outside").mkdir()
    escapes = archive("door>../outside", "door/a", "../outside/b", "fine")
    with pytest.raises(IncompleteCopy, match="outside"):
        copying.unpack(io.BytesIO(escapes), None, tmp_path / "to")
    assert (tmp_path / "to/fine").exists()
    with pytest.raises(BadAnswer):
        copying.unpack(io.BytesIO(archive("out>outside", "out/c")), "out", tmp_path / "new")
    assert not list((tmp_path / "outside").iterdir())


def test_files_of_failed_tasks_replace_no_different_local_ones(tmp_path: Path) -> None:
    write(tmp_path, {"1/loss": "good", "2/loss": "good", "3/loss": "text"})
    data = archive("1/loss", "2/loss", "3/loss", "5/loss")
    with pytest.raises(IncompleteCopy) as raised:
        copying.unpack(io.BytesIO(data), None, tmp_path, "1-5:2")
    assert len(raised.value.problems) == 1
    texts = [(tmp_path / f"{it}/loss").read_text() for it in (1, 2, 3, 5)]
    assert texts == ["good", "text", "text", "text"]


def test_archive_that_was_cut_short_is_incomplete(tmp_path: Path) -> None:
    whole = archive("0/loss", "1/loss")
    for length in [*range(0, len(whole), 256), 514]:
        with pytest.raises(IncompleteCopy, match="ended early"):
            copying.unpack(io.BytesIO(whole[:length]), None, tmp_path / str(length))
        assert all(it.read_text() == "text" for it in tmp_path.glob(f"{length}/*/loss"))


def test_names_that_the_file_system_confuses_replace_nothing(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def exists_in_any_case(path: Path) -> bool:
        return path.name.lower() in {it.name.lower() for it in path.parent.glob("*")}

    monkeypatch.setattr(os.path, "lexists", exists_in_any_case)
    write(tmp_path, {"mine": "edited"})
    data = archive("Loss", "MINE", "Out/a", "loss", "out/a")
    with pytest.raises(IncompleteCopy, match=r"(?s)'MINE'.*'loss'.*'out'"):
        copying.unpack(io.BytesIO(data), None, tmp_path)
    assert sorted(it.name for it in tmp_path.iterdir()) == ["Loss", "Out", "mine"]


def test_future_times_move_into_the_past_in_their_order(tmp_path: Path) -> None:
    write(tmp_path, dict.fromkeys("abc", ""))
    now, paths = time.time_ns(), [tmp_path / it for it in "abc"]
    times.set_all(dict(zip(paths, [7, now + 10**12, now + 10**12 + 1], strict=True)))
    old, near, far = (it.stat().st_mtime_ns for it in paths)
    assert 7 == old < near < far < time.time_ns()
