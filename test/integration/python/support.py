"""Shared by the tests that python.test.ts runs. QUORUMQ_URL names a running node."""

import logging
import time
import unittest
import uuid
from collections.abc import Callable
from typing import TypeVar

from quorumq import Client, _transport

T = TypeVar("T")

DEADLINE = 60

# A busy machine must not cause retries that a test does not expect.
_transport._PATIENCE_SECONDS = DEADLINE / 2

logging.getLogger("quorumq").addHandler(logging.NullHandler())


def until(poll: Callable[[], T]) -> T:
    deadline = time.monotonic() + DEADLINE
    while not (value := poll()):
        assert time.monotonic() < deadline, "the condition was not met in time"
        time.sleep(0.02)
    return value


def new_queue() -> str:
    return f"q-{uuid.uuid4()}"


class Case(unittest.TestCase):
    def setUp(self) -> None:
        self.client = Client(timeout_seconds=DEADLINE)
        self.addCleanup(self.client.close)
        self.queue = new_queue()

    def stored(self) -> list[dict]:
        """The tasks of the test's queue."""
        tasks, query = [], {"queue": self.queue, "limit": 1000}
        while True:
            page = self.client.request("GET", "/tasks", query=query)
            tasks += page["tasks"]
            if "cursor" not in page:
                return tasks
            query["cursor"] = page["cursor"]
