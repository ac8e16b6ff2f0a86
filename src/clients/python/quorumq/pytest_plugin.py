"""The fixture `quorumq_server`. pytest loads this module through the package's entry point."""

import sys
from collections.abc import Iterator
from typing import Any

import pytest

from .testing import ServerProcess, TestServer


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addini("quorumq_command", "The command of the npm package quorumq-server.", type="args")


def pytest_configure(config: pytest.Config) -> None:
    marker = "quorumq(**options): the arguments of the TestServer of quorumq_server"
    config.addinivalue_line("markers", marker)


@pytest.fixture(scope="session")
def quorumq_process(pytestconfig: pytest.Config) -> Iterator[ServerProcess]:
    """The process in which the servers of all tests run."""
    with ServerProcess(pytestconfig.getini("quorumq_command")) as process:
        yield process


@pytest.fixture
def quorumq_outbox(request: pytest.FixtureRequest) -> str | None:
    """Override it to return the URL of the PostgreSQL database that `tx` belongs to.

    In a database test of pytest-django, it defaults to the `database` of the task backend.
    """
    has_fixture = {"db", "transactional_db", "live_server"} & set(request.fixturenames)
    uses_database = has_fixture or request.node.get_closest_marker("django_db")
    if not (uses_database and "quorumq.django.outbox" in sys.modules):
        return None
    from .django.outbox import databases, url_of

    request.getfixturevalue("db")
    return next(map(url_of, databases()), None)


@pytest.fixture
def quorumq_server(
    request: pytest.FixtureRequest, quorumq_process: ServerProcess, quorumq_outbox: str | None
) -> Iterator[TestServer]:
    """An empty QuorumQ server, whose clock is paused until the test moves it."""
    marker = request.node.get_closest_marker("quorumq")
    options: dict[str, Any] = {"outbox": quorumq_outbox, **(marker.kwargs if marker else {})}
    with TestServer(quorumq_process, **options) as server:
        yield server
