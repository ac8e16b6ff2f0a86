"""What the client knows of a test server (testing.py), which takes over all clients and workers."""

from datetime import UTC, datetime
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from .testing import TestServer

current: TestServer | None = None


def now() -> datetime:
    return datetime.now(UTC) if current is None else current.now()
