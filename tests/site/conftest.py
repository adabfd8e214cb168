import os
from pathlib import Path

import pytest

# Without this, a failed assertion outside the test modules would not show its values.
pytest.register_assert_rewrite("drills", "reader", "workload")


@pytest.fixture
def package() -> Path:
    """The package under test. The scripts in script/suites provide it."""
    return Path(os.environ["CAPROCK_TEST_DEB"])


@pytest.fixture
def previous_package() -> Path:
    """The package of the previous release, which `script/suites/site --upgrade` provides."""
    return Path(os.environ["CAPROCK_TEST_PREVIOUS_DEB"])
