"""Runs handlers: plain functions on threads, coroutines on the application's event loop."""

import asyncio
import contextvars
import inspect
import queue
import signal
import threading
from collections.abc import Awaitable, Callable
from concurrent.futures import Future
from contextlib import suppress
from typing import Any

from ._context import AsyncContext, AttemptState, Context
from ._definition import Schema, takes_context
from ._errors import AbortReason, FailTask
from ._records import Task
from ._settlement import Settlement, completion, failure

# Iterations of an event loop in which a result passes through nested tasks, `gather` and `wait`.
_TURNS = 16


class Handler:
    """A handler with the validation of its payload and result."""

    def __init__(self, function: Callable[..., Any], schemas: tuple[Schema, Schema]) -> None:
        self.is_async = inspect.iscoroutinefunction(function)
        self._function = function
        self._takes_context = takes_context(function)
        self._payload, self._result = schemas

    def call(self, context: Context) -> Any:
        context.raise_if_aborted()
        try:
            payload = self._payload.decode(context.task.payload)
        except ValueError as error:
            raise FailTask(f"invalid {error}") from None
        return self._function(payload, context) if self._takes_context else self._function(payload)

    def complete(self, value: Any) -> Settlement:
        try:
            return completion(self._result.encode(value))
        except ValueError as error:
            # Another attempt would repeat the work and fail in the same way.
            raise FailTask(f"invalid {error}") from None


class Execution:
    """One call of a handler."""

    def __init__(
        self, task: Task, handler: Handler, loop: asyncio.AbstractEventLoop | None
    ) -> None:
        self.state = AttemptState()
        self.context = (AsyncContext if handler.is_async else Context)(task, self.state)
        self.is_async = False
        """Whether the handler has turned out to be a coroutine."""
        self.done: Future[Settlement] = Future()
        self._handler = handler
        self._loop = loop
        self._task: asyncio.Task[None] | None = None

    def start(self, threads: "ThreadPool", variables: contextvars.Context) -> None:
        if self._handler.is_async:
            variables.run(self._start_async, lambda: self._handler.call(self.context))
        else:
            threads.submit(lambda: variables.run(self._run))

    def abort(self, reason: AbortReason) -> None:
        if self.state.abort_reason is not None:
            return
        self.state.abort_reason = reason
        self.state.aborted.set()
        # A suspended handler gets TaskSuspended from its step calls instead.
        if reason != "suspended":
            self.cancel()

    def cancel(self) -> None:
        # A coroutine that has not started yet will find the reason.
        if self._task is not None:
            with suppress(RuntimeError):  # The loop is closed.
                reason = self.state.abort_reason
                self._task.get_loop().call_soon_threadsafe(self._task.cancel, reason)

    async def yield_to_handler(self) -> None:
        """Lets a step's outcome reach a coroutine, and that coroutine reach its next step call."""
        if self._task is not None:
            await _pass_turns()
            passed = asyncio.run_coroutine_threadsafe(_pass_turns(), self._task.get_loop())
            await asyncio.wrap_future(passed)
            await _pass_turns()

    def _run(self) -> None:
        try:
            value = self._handler.call(self.context)
            if inspect.isawaitable(value):
                # A lambda or a decorator hid that the handler is a coroutine function.
                self._start_async(lambda: value)
            else:
                self.done.set_result(self._handler.complete(value))
        except BaseException as error:
            self.done.set_result(failure(error))

    def _start_async(self, call: Callable[[], Awaitable[Any]]) -> None:
        if self._loop is None:
            raise TypeError(
                "a handler that returns an awaitable needs the worker of an AsyncClient"
            )
        self.is_async = True
        asyncio.run_coroutine_threadsafe(self._run_async(call), self._loop)

    async def _run_async(self, call: Callable[[], Awaitable[Any]]) -> None:
        self._task = asyncio.current_task()
        try:
            self.context.raise_if_aborted()
            self.done.set_result(self._handler.complete(await call()))
        except BaseException as error:
            self.done.set_result(failure(error))
            if isinstance(error, KeyboardInterrupt) and _is_interruptible():
                raise


async def _pass_turns() -> None:
    for _ in range(_TURNS):
        await asyncio.sleep(0)


def _is_interruptible() -> bool:
    """Whether Ctrl-C raises KeyboardInterrupt here. `run` and asyncio.run (3.11) prevent that."""
    is_main = threading.current_thread() is threading.main_thread()
    return is_main and signal.getsignal(signal.SIGINT) is signal.default_int_handler


class ThreadPool:
    """Unlike ThreadPoolExecutor, it lets the process exit while a handler hangs."""

    def __init__(self) -> None:
        self._jobs: queue.SimpleQueue[Callable[[], None] | None] = queue.SimpleQueue()
        self._idle = threading.Semaphore(0)
        self._count = 0

    def submit(self, job: Callable[[], None]) -> None:
        if not self._idle.acquire(blocking=False):
            name = f"quorumq-handler-{self._count + 1}"
            threading.Thread(target=self._work, name=name, daemon=True).start()
            self._count += 1
        self._jobs.put(job)

    def close(self) -> None:
        for _ in range(self._count):
            self._jobs.put(None)

    def _work(self) -> None:
        while job := self._jobs.get():
            job()
            del job
            self._idle.release()
