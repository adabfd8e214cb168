import pytest

# Without this, a failed assertion outside the test modules would not show its values.
pytest.register_assert_rewrite("example")
