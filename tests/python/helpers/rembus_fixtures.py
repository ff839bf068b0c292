"""The fixtures of the Rembus tests: a directory for components, and brokers with other settings."""

import pytest
from conftest import TIMEOUT_S, Broker
from deployment import Deployment


@pytest.fixture(autouse=True)
def home(tmp_path, monkeypatch):
    """The directory in which components keep what they remember, and how long they wait for a response."""
    monkeypatch.setenv("REMBUS_TIMEOUT", str(TIMEOUT_S))
    monkeypatch.setenv("REMBUS_DIR", str(tmp_path / "rembus"))


@pytest.fixture
def start(tmp_path):
    """Starts brokers with other settings."""
    with Deployment(lambda data_dir, **settings: Broker(data_dir, settings=settings), tmp_path / "started") as deployment:
        yield deployment.start
