"""The fixtures of the Rembus tests: a directory for components, and brokers with other settings."""

import pytest
from conftest import TIMEOUT_S, Broker


@pytest.fixture(autouse=True)
def home(tmp_path, monkeypatch):
    """The directory in which components keep what they remember, and how long they wait for a response."""
    monkeypatch.setenv("REMBUS_TIMEOUT", str(TIMEOUT_S))
    monkeypatch.setenv("REMBUS_DIR", str(tmp_path / "rembus"))


@pytest.fixture
def start(tmp_path):
    """Starts brokers with other settings."""
    started = []

    def start_one(**settings):
        started.append(Broker(tmp_path / f"data-{len(started)}", settings=settings))
        return started[-1]

    yield start_one
    for broker in started:
        broker.kill()
