"""The releases, and the files of their recordings."""

from dataclasses import dataclass
from pathlib import Path

REPOSITORY = Path(__file__).resolve().parents[2]
FIXTURES = REPOSITORY / "tests/fixtures"
# Any other commit is newer. Some of these binaries report the wrong version.
COMMITS = {
    "0.1.0": "a58e68a",
    "0.2.0": "1e90909",
    "0.3.0": "f979f35",
    "0.4.0": "86320e8",
    "0.5.0": "adfa61a",
    "0.6.0": "b59d11f",
    "0.7.0": "f00affb",
    "0.8.0": "af0a75d",
    "0.9.0": "e89ea51",
}


@dataclass(frozen=True)
class Recording:
    """One scenario of one release."""

    commit: str
    name: str

    def __str__(self) -> str:
        return f"{self.commit}/{self.name}"

    def file(self, extension: str) -> Path:
        return FIXTURES / self.commit / f"{self.name}.{extension}"

    def is_of(self, *versions: str) -> bool:
        return any(COMMITS[version] == self.commit for version in versions)

    def since(self, version: str) -> bool:
        """Returns whether the release is this one or a later one."""
        versions = list(COMMITS)
        return not self.is_of(*versions[: versions.index(version)])
