"""The user of a job that names none."""

import os

import pytest

from caprock.job_requests import local_user


@pytest.mark.parametrize(
    ("uid", "invoker", "expected"), [(0, "ann", "ann"), (0, "", "own"), (999, "ann", "own")]
)
def test_sudo_alone_does_not_make_the_user_root(
    monkeypatch: pytest.MonkeyPatch, uid: int, invoker: str, expected: str
) -> None:
    monkeypatch.setattr(os, "geteuid", lambda: uid)
    monkeypatch.setenv("LOGNAME", "own")
    monkeypatch.setenv("SUDO_USER", invoker)
    assert local_user() == expected
