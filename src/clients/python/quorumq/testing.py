"""A real server for tests, with a store in memory and a clock that only the test moves."""

import asyncio
import json
import shutil
import subprocess
import threading
import time
from collections.abc import Mapping, Sequence
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from typing import Any, Self

from . import _kit
from ._client import AsyncClient, Client
from ._codec import Codec
from ._definition import TaskDefinition
from ._engine import Engine
from ._errors import QuorumQError
from ._namespace import blocking_items, items_of
from ._options import Duration, encode_time, to_seconds
from ._pipeline import Middleware
from ._records import Task, TaskState, parse_task

__all__ = ["ServerProcess", "TestServer"]

# The real time without progress after which a handler counts as stuck.
_STUCK_SECONDS = 30
_CLAIM_INTERVAL_SECONDS = 0.01
_EPOCH = datetime.fromtimestamp(0, UTC)


class ServerProcess:
    """`quorumq serve-test`, which runs one test server after the other."""

    def __init__(self, command: Sequence[str] = ()) -> None:
        """`command` defaults to the `quorumq` in ./node_modules/.bin, then to that on the PATH."""
        if not command:
            found = shutil.which("quorumq", path="node_modules/.bin") or shutil.which("quorumq")
            if found is None:
                raise FileNotFoundError("no command quorumq: install the package quorumq-server")
            command = [found]
        pipe = subprocess.PIPE
        self._process = subprocess.Popen([*command, "serve-test"], stdin=pipe, stdout=pipe)
        self._calling = threading.Lock()

    def call(self, kind: str, **fields: object) -> Any:
        requests, responses = self._process.stdin, self._process.stdout
        assert requests is not None and responses is not None
        # A handler may need the relay during a drain.
        with self._calling:
            with suppress(BrokenPipeError):
                requests.write(json.dumps({"kind": kind, **fields}).encode() + b"\n")
                requests.flush()
            line = responses.readline()
        if not line:
            text = f"{self._process.args!r} has ended with the code {self._process.wait()}"
            raise QuorumQError("closed", text)
        response = json.loads(line)
        if "code" in response:
            raise QuorumQError(response["code"], response["error"])
        return response

    def close(self) -> None:
        """The process ends with its input."""
        self._process.communicate()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


class TestServer:
    """Until it is closed, every client of this process sends its requests to this server.

    Workers that are started meanwhile run their handlers only within `drain` and `advance`.

    Args:
        start_at: The server's time at the start. Defaults to now.
        settings: The server's settings, as in its configuration file.
        max_chain_length: The number of claims that may return tasks while no time passes, beyond
            those needed for the tasks that were ready.
        middleware: That of `client`, and of the workers of `serve`.
        codec: Likewise.
        outbox: The URL of a PostgreSQL database for tests. The server creates or empties its
            outbox, and relays the committed rows whenever it drains, or a handle needs its task.
    """

    __test__ = False

    def __init__(
        self,
        process: ServerProcess,
        *,
        start_at: datetime | None = None,
        settings: Mapping[str, Any] | None = None,
        max_chain_length: int = 1000,
        middleware: Sequence[Middleware] = (),
        codec: Codec | None = None,
        outbox: str | None = None,
    ) -> None:
        if _kit.current is not None:
            raise RuntimeError("another test server is still open")
        start = encode_time("start_at", start_at or datetime.now(UTC))
        started = process.call("start", startAt=start, settings=settings or {}, outbox=outbox)
        self.url: str = started["url"]
        self._has_outbox = bool(outbox)
        self.client = Client(self.url, middleware=middleware, codec=codec)
        self._workers = AsyncClient(self.url, middleware=middleware, codec=codec)
        self._now = datetime.fromisoformat(start)
        self._process = process
        self._max_chain_length = max_chain_length
        self._engines: list[Engine] = []
        self._running = threading.Lock()
        self._loop: asyncio.AbstractEventLoop | None = None
        _kit.current = self

    def now(self) -> datetime:
        """Returns the server's time."""
        return self._now

    def serve(self, *tasks: TaskDefinition[Any, Any], concurrency: int | None = None) -> None:
        """Publishes definitions, and starts a worker for them.

        Async handlers run on the current event loop, or else on one of the server's.
        """
        engine = self._workers.create_worker(tasks=tasks, concurrency=concurrency)._engine
        engine.start(_running_loop() or self._own_loop())
        engine.started.result()

    def drain(self) -> None:
        """Runs handlers until nothing is due, including the tasks that they create.

        No time passes. Raises TimeoutError if tasks keep creating tasks, or a handler is stuck.
        """
        self.advance(0)

    def advance(self, duration: Duration) -> None:
        """Moves time forward, and drains at every instant at which something is due."""
        self.advance_to(self._now + timedelta(seconds=to_seconds("duration", duration)))

    def advance_to(self, time: datetime) -> None:
        """Like `advance`, up to a time."""
        end = datetime.fromisoformat(encode_time("time", time))
        if end < self._now:
            raise ValueError("time: must not be before now()")
        if (loop := _running_loop()) and any(one.runs_on(loop) for one in self._engines):
            raise RuntimeError(
                "this would block the handlers' event loop: await adrain or aadvance"
            )
        with self._running:
            self._finish_instant()
            while self._now < end:
                self._move(end)
                self._finish_instant()

    async def adrain(self) -> None:
        """`drain`, for an async test."""
        await asyncio.to_thread(self.drain)

    async def aadvance(self, duration: Duration) -> None:
        """`advance`, for an async test."""
        await asyncio.to_thread(self.advance, duration)

    def enqueued(
        self, task: TaskDefinition[Any, Any] | str | None = None, *, state: TaskState | None = None
    ) -> list[Task]:
        """Returns the retained tasks of a definition, a queue or all queues, oldest first."""
        queue = task.name if isinstance(task, TaskDefinition) else task
        items = items_of(self.client._transport, "/tasks", "tasks", queue=queue, state=state)
        return [parse_task(one) for one in blocking_items(items)]

    def close(self) -> None:
        """Stops the server and its workers, and discards all data."""
        if _kit.current is not self:
            return
        try:
            for engine in self._engines:
                engine.stop(0)
            for engine in self._engines:
                engine.stopped.exception()
        finally:
            _kit.current = None
            if self._loop is not None:
                self._loop.call_soon_threadsafe(self._loop.stop)
            self.client.close()
            self._process.call("close")

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def _adopt(self, engine: Engine) -> None:
        self._engines.append(engine)

    def _relay(self) -> None:
        self._process.call("relay")

    def _drain_for_result(self) -> bool:
        """Returns False to a handler that waits for a result: it is part of a drain already."""
        if self._running.locked():
            return False
        self.drain()
        return True

    def _own_loop(self) -> asyncio.AbstractEventLoop:
        def run(loop: asyncio.AbstractEventLoop) -> None:
            loop.run_forever()
            loop.close()

        if self._loop is None:
            self._loop = asyncio.new_event_loop()
            threading.Thread(target=run, args=[self._loop], daemon=True).start()
        return self._loop

    def _move(self, end: datetime) -> int:
        """Moves to the next due time, at most to `end`. Returns the number of queued tasks."""
        response = self._process.call("move", endMs=(end - _EPOCH) // timedelta(milliseconds=1))
        self._now = _EPOCH + timedelta(milliseconds=response["nowMs"])
        return int(response["queued"])

    def _finish_instant(self) -> None:
        """Ends when the claims find nothing, although no handler was running before them."""
        claims_left = self._move(self._now) + self._max_chain_length
        stuck_at = time.monotonic() + _STUCK_SECONDS
        while True:
            engines = [one for one in self._engines if not one.stopped.done()]
            busy = [one for one in engines if one.is_busy]
            if sum(one.claim_once() for one in engines) > 0:
                claims_left -= 1
                stuck_at = time.monotonic() + _STUCK_SECONDS
            elif busy:
                _pause_while_busy(busy)
            else:
                # Lets the server finish what the handlers have caused, such as webhooks.
                self._move(self._now)
                if sum(one.claim_once() for one in engines) == 0:
                    return
            if claims_left < 0:
                advice = "give them a delay, or raise max_chain_length"
                raise TimeoutError(f"tasks keep creating tasks while no time passes; {advice}")
            if time.monotonic() > stuck_at:
                text = f"a handler has not finished after {_STUCK_SECONDS} s of real time"
                raise TimeoutError(f"{text}; the server's clock is paused until it does")


def _pause_while_busy(engines: Sequence[Engine]) -> None:
    """Ends early enough for a claim: a running handler may wait for a task that it has created."""
    end = time.monotonic() + _CLAIM_INTERVAL_SECONDS
    while time.monotonic() < end and all(one.is_busy for one in engines):
        time.sleep(_CLAIM_INTERVAL_SECONDS / 10)


def _running_loop() -> asyncio.AbstractEventLoop | None:
    try:
        return asyncio.get_running_loop()
    except RuntimeError:
        return None
