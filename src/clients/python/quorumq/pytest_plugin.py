"""The fixture `quorumq_server`. pytest loads this module through the package's entry point."""

from collections.abc import Iterator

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
def quorumq_server(
    request: pytest.FixtureRequest, quorumq_process: ServerProcess
) -> Iterator[TestServer]:
    """An empty QuorumQ server, whose clock is paused until the test moves it."""
    marker = request.node.get_closest_marker("quorumq")
    with TestServer(quorumq_process, **(marker.kwargs if marker else {})) as server:
        yield server
