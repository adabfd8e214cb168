from collections.abc import Iterator
from pathlib import Path

import pytest
from cluster import Cluster, running_cluster


@pytest.fixture(autouse=True)
def config(monkeypatch: pytest.MonkeyPatch, tmp_path_factory: pytest.TempPathFactory) -> Path:
    """An empty directory in place of the one with the user's contexts and logins."""
    base = tmp_path_factory.mktemp("config")
    monkeypatch.setenv("XDG_CONFIG_HOME", str(base))
    (base / "caprock").mkdir()
    return base / "caprock"


@pytest.fixture(scope="session")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    """One master and one agent, shared by all non-destructive tests."""
    with running_cluster(1, tmp_path_factory.mktemp("cluster")) as running:
        yield running


@pytest.fixture
def quorum(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    """Three masters and one agent, for one test."""
    with running_cluster(3, tmp_path_factory.mktemp("quorum")) as running:
        yield running


@pytest.fixture
def redirecting_quorum(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    """Three masters whose followers respond with 307 instead of forwarding calls."""
    directory = tmp_path_factory.mktemp("quorum")
    with running_cluster(3, directory, CAPROCK_FOLLOWER_MODE="redirect") as running:
        yield running
