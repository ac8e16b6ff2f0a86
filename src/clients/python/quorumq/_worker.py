"""The blocking and the asyncio interface of a worker."""

import asyncio
import math
import os
import signal
import threading
import time
from collections.abc import Callable, Iterable, Iterator
from concurrent import futures
from contextlib import contextmanager
from typing import Any, Self

from ._definition import TaskDefinition
from ._engine import Engine
from ._options import Duration, WorkerOptions, check_names
from ._runner import Handler
from ._worker_record import mark_signaled

# Python runs a signal handler only when the main thread wakes up.
_SIGNAL_POLL_SECONDS = 0.5
# One signal can arrive twice, from the terminal and from a parent process that forwards it.
_ECHO_SECONDS = 0.5


def handlers_of(
    tasks: Iterable[TaskDefinition[Any, Any]],
    queues: Iterable[str],
    handler: Callable[..., Any] | None,
    options: WorkerOptions,
) -> dict[str, Handler]:
    check_names(options, ["tasks", "queues", "handler", *WorkerOptions.__annotations__])
    if isinstance(queues, str):
        raise TypeError(f"queues: must be a list, such as [{queues!r}]")
    untyped = [TaskDefinition(name, handler=handler) for name in queues]
    if bool(untyped) != (handler is not None):
        raise TypeError("queues and handler must be given together")
    handlers: dict[str, Handler] = {}
    for one in [*tasks, *untyped]:
        if not isinstance(one, TaskDefinition) or one.handler is None:
            raise TypeError(f"tasks: must have a handler, from @task or implement, not {one!r}")
        if one.name in handlers:
            raise ValueError(f"the queue {one.name} has more than one handler")
        handlers[one.name] = Handler(one.handler, one)
    if not handlers:
        raise TypeError("a worker needs tasks, or queues and a handler")
    return handlers


class _Signals:
    """Stops every worker that is in `run`.

    Unlike loop.add_signal_handler, it also works while a handler blocks the event loop.
    """

    def __init__(self) -> None:
        self._engines: list[Engine] = []
        self._previous: dict[int, Any] = {}
        self._first_at = math.inf
        # A child that a handler forks must react to signals as it would without the worker.
        if hasattr(os, "register_at_fork"):
            os.register_at_fork(after_in_child=self._restore)

    @contextmanager
    def stopping(self, engine: Engine) -> Iterator[None]:
        if threading.current_thread() is not threading.main_thread():
            yield
            return
        if not self._engines:
            self._first_at = math.inf
            for number in (signal.SIGTERM, signal.SIGINT):
                self._previous[number] = signal.signal(number, self._on_signal)
        self._engines.append(engine)
        try:
            yield
        finally:
            self._engines.remove(engine)
            if not self._engines:
                self._restore()

    def _restore(self) -> None:
        for number, handler in self._previous.items():
            signal.signal(number, signal.SIG_DFL if handler is None else handler)
        self._engines, self._previous = [], {}

    def _on_signal(self, number: int, _: object) -> None:
        mark_signaled()
        self._first_at = min(self._first_at, time.monotonic())
        is_urgent = number == signal.SIGINT and time.monotonic() > self._first_at + _ECHO_SECONDS
        for engine in self._engines:
            engine.stop(0 if is_urgent else None)


_signals = _Signals()


class Worker:
    """Runs handlers on threads. Created by `Client.create_worker`, and started at most once."""

    def __init__(self, engine: Engine) -> None:
        self._engine = engine

    def run(self) -> None:
        """Works until `stop`, SIGTERM or SIGINT. A later SIGINT ends the grace period."""
        with _signals.stopping(self._engine):
            self._engine.start(None)
            try:
                while futures.wait([self._engine.stopped], _SIGNAL_POLL_SECONDS).not_done:
                    pass
            finally:
                self.stop()
        self._engine.stopped.result()

    def start(self) -> None:
        """Works in the background. Raises QuorumQError if it cannot publish or claim."""
        self._engine.start(None)
        self._engine.started.result()

    def stop(self, grace_seconds: Duration | None = None) -> None:
        """Stops claiming, aborts the handlers that outlast the grace period, and returns their
        tasks. Blocks until that is done, at most 7 s beyond the grace period."""
        self._engine.stop(grace_seconds)
        if self._engine.pid == os.getpid():
            self._engine.stopped.exception()

    def __enter__(self) -> Self:
        self.start()
        return self

    def __exit__(self, *_: object) -> None:
        self.stop()


class AsyncWorker:
    """Like Worker. Runs coroutine functions on the current event loop, and others on threads."""

    def __init__(self, engine: Engine) -> None:
        self._engine = engine

    async def run(self) -> None:
        """Works until `stop`, SIGTERM or SIGINT. If it is canceled, it stops the worker first."""
        with _signals.stopping(self._engine):
            self._engine.start(asyncio.get_running_loop())
            try:
                await _until_done(self._engine.stopped)
            finally:
                await self.stop()
        self._engine.stopped.result()

    async def start(self) -> None:
        """Works in the background. Raises QuorumQError if it cannot publish or claim."""
        self._engine.start(asyncio.get_running_loop())
        await _until_done(self._engine.started)
        self._engine.started.result()

    async def stop(self, grace_seconds: Duration | None = None) -> None:
        """See `Worker.stop`."""
        self._engine.stop(grace_seconds)
        if self._engine.pid == os.getpid():
            await _until_done(self._engine.stopped)

    async def __aenter__(self) -> Self:
        await self.start()
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.stop()


async def _until_done(future: futures.Future[None]) -> None:
    wrapped = asyncio.wrap_future(future)
    # The caller reads the error from the original future.
    wrapped.add_done_callback(lambda done: done.exception())
    while not wrapped.done():
        await asyncio.wait([wrapped], timeout=_SIGNAL_POLL_SECONDS)
