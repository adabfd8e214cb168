import os
from pathlib import Path

import pytest

# Without this, a failed assertion outside the test modules would not show its values.
pytest.register_assert_rewrite("common")


@pytest.fixture(scope="session")
def package() -> Path:
    """The file under test. script/suites/packages runs each module with one of its kind."""
    return Path(os.environ["CAPROCK_TEST_PACKAGE"])
