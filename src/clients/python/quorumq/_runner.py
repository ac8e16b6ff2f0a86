"""Runs handlers: plain functions on threads, coroutines on the application's event loop."""

import asyncio
import contextvars
import decimal
import inspect
import queue
import signal
import threading
from collections.abc import Callable
from concurrent.futures import Future
from contextlib import AbstractContextManager, suppress
from functools import partial
from typing import TYPE_CHECKING, Any

from ._branches import Branches, Tasks, Threads
from ._conclusion import HandlerOutcome, conclude, needs_handler
from ._context import AbortSignal, AsyncContext, AttemptState, Context, current_attempt
from ._definition import TaskDefinition, takes_context
from ._errors import (
    AbortReason,
    FailTask,
    PostponeTask,
    QuorumQError,
    TaskAborted,
    TaskFailedError,
    TaskSuspended,
)
from ._io import run_blocking
from ._records import Task, data_of
from ._schema import hides_values
from ._settlement import ABANDON, Settlement, completion, failure
from ._step_calls import StepCalls
from ._step_errors import unwrapped
from ._step_execution import StepExecution
from ._steps import AsyncSteps, Steps

if TYPE_CHECKING:
    from ._lease import Lease

# Stands for the result of a handler that is not run, because only its hook is left.
_SKIPPED = object()
_ENDED = "the handler has ended"


class Handler:
    """A handler with the validation of its payload and result."""

    def __init__(self, function: Callable[..., Any], definition: TaskDefinition[Any, Any]) -> None:
        self.is_async = inspect.iscoroutinefunction(function)
        self.signals, self.hooks = definition.signals, definition.hooks
        self.definition = definition
        self._function = function
        self._takes_context = takes_context(function)
        self._payload, self._result = definition.schemas

    def payload_of(self, task: Task) -> Any:
        """Raises CodecError if the payload or the result of a dependency is still encoded."""
        for outcome in task.raw.get("results", {}).values():
            data_of(outcome, "result")
        try:
            return self._payload.decode(data_of(task.raw, "payload"))
        except ValueError as error:
            raise FailTask(f"invalid {error}") from None

    def call(self, payload: Any, context: Context) -> Any:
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
        self.state.steps = self._steps
        self.context = (AsyncContext if handler.is_async else Context)(task, self.state)
        self.done: Future[Settlement] = Future()
        self._handler = handler
        self._loop = loop
        self._thread = 0
        self._task: asyncio.Task[None] | None = None
        self._calls: StepCalls | None = None
        self._creating = threading.Lock()
        self._payload: Any = None

    def start(self, link: Lease, threads: ThreadPool, variables: contextvars.Context) -> None:
        self._link = link
        variables.run(self._isolate)
        if self._handler.is_async:
            variables.run(self._start_async, None)
        else:
            threads.submit(lambda: variables.run(self._run))

    def _isolate(self) -> None:
        # The precision of `decimal` is a mutable object, which the copies of a context share.
        decimal.setcontext(decimal.getcontext().copy())
        hides_values.set(self._link.pipeline.codec is not None)

    def abort(self, reason: AbortReason) -> None:
        if self.state.abort_reason is None:
            self.state.abort_reason = reason
            self.notify(lambda steps: steps.interrupt(reason))
            self.state.signal.abort(reason)

    def notify(self, tell: Callable[[StepExecution], None]) -> None:
        """Calls a function with the execution of the steps, if there is one, on its event loop."""
        if self._calls is not None:
            with suppress(RuntimeError):  # The loop is closed.
                self._calls.execution.loop.call_soon_threadsafe(tell, self._calls.execution)

    def _steps(self) -> Steps | AsyncSteps:
        calls = self._step_calls()
        return AsyncSteps(calls) if calls.execution.branches.is_async else Steps(calls)

    def _step_calls(self) -> StepCalls:
        with self._creating:
            if self._calls is None:
                task, hooks = self._task, self._handler.hooks
                branches: Branches = Tasks(task, self.state) if task else Threads(self._thread)
                loop = task.get_loop() if task else self._link.loop
                has_hook = hooks is not None and hooks.on_failure is not None
                steps = StepExecution(
                    self._link, self.state, branches, loop, has_failure_hook=has_hook
                )
                self._calls = StepCalls(steps, self._handler.signals)
                if self.state.abort_reason is not None or self.done.done():
                    steps.close(partial(TaskAborted, self.state.abort_reason or "closed"))
            return self._calls

    def _run(self) -> None:
        self._thread = threading.get_ident()
        try:
            with self._middleware():
                value = run_blocking(self._call())
                # A lambda or a decorator can hide that the handler is a coroutine function.
                is_async = inspect.isawaitable(value) and self._calls is None
                outcome = None if is_async else self._outcome_of(value)
            if is_async:
                return self._start_async(value)
        except BaseException as error:
            outcome = error
        run_blocking(self._conclude(outcome))

    def _start_async(self, awaitable: Any) -> None:
        if self._loop is None:
            raise TypeError(
                "a handler that returns an awaitable needs the worker of an AsyncClient"
            )
        asyncio.run_coroutine_threadsafe(self._run_async(awaitable), self._loop)

    async def _run_async(self, awaitable: Any) -> None:
        self._task = asyncio.current_task()
        current_attempt.set(self.state)
        self.state.signal.on_abort = self._cancel
        try:
            self.context.raise_if_aborted()
            with self._middleware():
                value = awaitable or await self._call()
                outcome = self._outcome_of(value if value is _SKIPPED else await value)
        except BaseException as error:
            if isinstance(error, KeyboardInterrupt) and _is_interruptible():
                self.done.set_result(failure(error))
                raise
            outcome = unwrapped(error)
        # From now on, the execution of the steps ends what is awaited here.
        self.state.signal.on_abort = None
        await self._conclude(outcome)

    def _middleware(self) -> AbstractContextManager[object]:
        return self._link.pipeline.executing(self.context, self._error_of)

    def _error_of(self, raised: BaseException) -> BaseException | None:
        """A suspension, a postponement, a cancel and a stop of the worker are no errors."""
        if self._calls is not None and self._calls.execution.closed_with is TaskSuspended:
            error = self._calls.execution.departure_error
            return None if isinstance(error, PostponeTask) else error
        if self.state.abort_reason == "timeout" and not isinstance(raised, Exception):
            return TimeoutError("the handler has exceeded its time limit")
        is_cancel = isinstance(raised, QuorumQError) and raised.code == "canceled"
        is_abort = self.state.signal.reason is not None and not isinstance(raised, Exception)
        return None if is_cancel or is_abort or isinstance(raised, PostponeTask) else raised

    def _cancel(self) -> None:
        def cancel(task: asyncio.Task[None], aborted: AbortSignal) -> None:
            if aborted.on_abort is not None:
                task.cancel(aborted.reason)

        if self._task is not None:
            with suppress(RuntimeError):  # The loop is closed.
                self._task.get_loop().call_soon_threadsafe(cancel, self._task, self.state.signal)

    async def _call(self) -> Any:
        """Returns what the handler returns, without awaiting it."""
        self.context.raise_if_aborted()
        self._payload = self._handler.payload_of(self.context.task)
        if after := self._handler.definition.declaration.after:
            reading = self._link.read_results(after)
            is_async = self._task is not None
            self.context.results = (
                await asyncio.wrap_future(reading) if is_async else reading.result()
            )
        if self._handler.hooks is not None and not await needs_handler(self._step_calls()):
            return _SKIPPED
        return self._handler.call(self._payload, self.context)

    def _outcome_of(self, value: Any) -> HandlerOutcome:
        if inspect.iscoroutine(value):
            value.close()
            raise FailTask("the handler returns a coroutine: define it with `async def`")
        return None if value is _SKIPPED else self._handler.complete(value)

    async def _conclude(self, outcome: HandlerOutcome) -> None:
        if self._calls is not None and self.state.abort_reason is None:
            try:
                outcome = await conclude(self._calls, outcome, self._hook_of, self._middleware)
            except BaseException as error:
                outcome = error
        # The steps that other branches still await will never have an outcome.
        self.notify(lambda steps: steps.close(partial(asyncio.CancelledError, _ENDED)))
        self.done.set_result(
            failure(outcome) if isinstance(outcome, BaseException) else outcome or ABANDON
        )

    def _hook_of(self, error: TaskFailedError) -> Callable[[], Any] | None:
        hooks = self._handler.hooks
        hook: Any = hooks and (hooks.on_cancel if error.state == "canceled" else hooks.on_failure)
        errors = () if error.state == "canceled" else (error,)

        def call() -> Any:
            self._calls = self._step_calls().cleanup
            if self._task is not None:
                self.state.signal.on_abort = self._cancel
                self._task.uncancel()
            return hook(self._payload, self.context, *errors)

        return call if hook else None


def _is_interruptible() -> bool:
    """Whether Ctrl-C raises KeyboardInterrupt here. `run` and asyncio.run prevent that."""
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
