"""`context.step`. The blocking and the asyncio interface are layers over the same coroutines."""

import dis
import inspect
import sys
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from datetime import datetime
from functools import wraps
from types import FrameType
from typing import Any, Unpack, cast, overload

from ._definition import TaskDefinition
from ._io import run_blocking
from ._options import EnqueueOptions, RunOptions, StepDuration
from ._records import Batch
from ._step_calls import Child, LoopResult, Signal, StepCalls, StepContext


def _discards_value(frame: FrameType) -> bool:
    """Whether the call that a frame is making is a statement of its own."""
    following = (dis.opname[one] for one in frame.f_code.co_code[frame.f_lasti + 2 :: 2])
    return next((name for name in following if name != "CACHE"), None) == "POP_TOP"


def _must_be_awaited[Method: Callable[..., Any]](method: Method) -> Method:
    """Fails the task if its handler discards the coroutine, of which Python only warns."""

    @wraps(method)
    def call(self: AsyncSteps | _ChildHandle, /, *args: Any, **options: Any) -> Any:
        coroutine = method(self, *args, **options)
        if _discards_value(sys._getframe(1)):
            name = repr(args[0]) if args and isinstance(args[0], str) else ""
            text = f"{method.__name__}({name})"
            self._calls.execution.discarded.append((coroutine, text, self._calls.is_cleanup))
        return coroutine

    inspect.markcoroutinefunction(call)
    return cast(Method, call)


@dataclass(frozen=True)
class _Round:
    number: int
    """Starts at 0."""

    @overload
    def done(self) -> LoopResult[None]: ...
    @overload
    def done[T = Any](self, result: T) -> LoopResult[T]: ...
    def done(self, result: Any = None) -> LoopResult[Any]:
        """Return its value to end the loop with this result."""
        return LoopResult(result)


@dataclass(frozen=True)
class Round(_Round):
    """The second argument of a loop's body."""

    step: Steps
    """The steps of this round. Their names need to be unique only within it."""


@dataclass(frozen=True)
class AsyncRound(_Round):
    """Like Round, for an async handler."""

    step: AsyncSteps


class _ChildHandle:
    def __init__(self, calls: StepCalls, child: Child, task_id: str) -> None:
        self._calls, self._child = calls, child
        self.id = task_id


class ChildTask[R = Any](_ChildHandle):
    """The handle of a child whose result has the type R."""

    def result(self) -> R:
        """Waits for the child. Raises TaskFailedError unless it completed."""
        value: R = run_blocking(self._calls.join_child(self._child))
        return value

    def cancel(self) -> None:
        """Cancels the child. `result` then raises, unless the child completes first."""
        run_blocking(self._calls.cancel_child(self._child))


class AsyncChildTask[R = Any](_ChildHandle):
    """Like ChildTask, for an async handler."""

    @_must_be_awaited
    async def result(self) -> R:
        value: R = await self._calls.join_child(self._child)
        return value

    @_must_be_awaited
    async def cancel(self) -> None:
        await self._calls.cancel_child(self._child)


class Steps:
    """`context.step` of a blocking handler.

    The handler behaves like the same function run once in a process that never crashes, in which
    each step retries by itself. Using a name twice, calling a step inside `run` or passing an
    invalid argument fails the task permanently, even if the handler catches the error. Once the
    task is canceled, calls raise a QuorumQError with the code `canceled`, except those of
    `cleanup`.
    """

    def __init__(self, calls: StepCalls) -> None:
        self._calls = calls

    @property
    def cleanup(self) -> Steps:
        """The same calls for compensation. They also run after the task was canceled."""
        return Steps(self._calls.cleanup)

    @overload
    def run[T = Any](
        self, name: str, function: Callable[[], T], **options: Unpack[RunOptions]
    ) -> T: ...
    @overload
    def run[T = Any](
        self, name: str, function: Callable[[StepContext], T], **options: Unpack[RunOptions]
    ) -> T: ...
    @overload
    def run[T = Any](
        self,
        name: str,
        function: Callable[[], object] | Callable[[StepContext], object],
        *,
        result: type[T],
        **options: Unpack[RunOptions],
    ) -> T: ...
    def run[T = Any](
        self,
        name: str,
        function: Callable[[], object] | Callable[[StepContext], object],
        *,
        result: type[T] | None = None,
        **options: Unpack[RunOptions],
    ) -> T:
        """Calls the function until it succeeds or has no attempt left. It runs at least once.

        Returns a copy of its result, which Pydantic converts if a type `result` is given. A result
        that cannot be stored fails the task, unseen by the handler. Raises a copy of the last
        attempt's exception. FailTask, RetryTask and PostponeTask apply to the step.
        """
        value: T = run_blocking(self._calls.run(name, function, result, options))
        return value

    def sleep(self, name: str, duration: StepDuration) -> None:
        """Waits for this long from the first call, without a worker slot or an attempt."""
        run_blocking(self._calls.sleep(name, duration))

    def sleep_until(self, name: str, until: datetime) -> None:
        """Like `sleep`, until a time, which must have a time zone."""
        run_blocking(self._calls.sleep_until(name, until))

    def wait_for[T = Any](
        self,
        name: str,
        *,
        timeout: StepDuration | None = None,
        payload: type[T] | None = None,
        signal: str | None = None,
    ) -> Signal[T] | None:
        """Waits for a signal named `signal`, by default `name`. Returns None after the timeout.

        Skips signals that are not of the type `payload`, by default that of the definition.
        """
        return run_blocking(self._calls.wait_for(name, timeout, payload, signal))

    def wait_for_batch(
        self, name: str, batch_id: str, *, timeout: StepDuration | None = None
    ) -> Batch | None:
        """Waits until a batch has finished in any way. Returns None after the timeout."""
        return run_blocking(self._calls.wait_for_batch(name, batch_id, timeout))

    @overload
    def invoke[P = Any, R = Any](
        self,
        task: TaskDefinition[P, R],
        payload: P,
        *,
        name: str | None = None,
        timeout: StepDuration | None = None,
        **options: Unpack[EnqueueOptions],
    ) -> R: ...
    @overload
    def invoke(
        self,
        task: str,
        payload: object,
        *,
        name: str | None = None,
        timeout: StepDuration | None = None,
        **options: Unpack[EnqueueOptions],
    ) -> Any: ...
    def invoke(
        self,
        task: str | TaskDefinition[Any, Any],
        payload: Any,
        *,
        name: str | None = None,
        timeout: StepDuration | None = None,
        **options: Unpack[EnqueueOptions],
    ) -> Any:
        """Creates a child task once, and returns its result. `name` defaults to its queue.

        The child is canceled after `timeout`. Raises TaskFailedError unless it completed.
        """
        child = run_blocking(self._calls.child(task, payload, name, timeout, options))
        return run_blocking(self._calls.invoke(child))

    @overload
    def start_child[P = Any, R = Any](
        self,
        task: TaskDefinition[P, R],
        payload: P,
        *,
        name: str | None = None,
        timeout: StepDuration | None = None,
        **options: Unpack[EnqueueOptions],
    ) -> ChildTask[R]: ...
    @overload
    def start_child(
        self,
        task: str,
        payload: object,
        *,
        name: str | None = None,
        timeout: StepDuration | None = None,
        **options: Unpack[EnqueueOptions],
    ) -> ChildTask[Any]: ...
    def start_child(
        self,
        task: str | TaskDefinition[Any, Any],
        payload: Any,
        *,
        name: str | None = None,
        timeout: StepDuration | None = None,
        **options: Unpack[EnqueueOptions],
    ) -> ChildTask[Any]:
        """Like `invoke`, but returns the child's handle as soon as it exists."""
        child = run_blocking(self._calls.child(task, payload, name, timeout, options))
        return ChildTask(self._calls, child, run_blocking(self._calls.start_child(child)))

    def loop[S, T = Any](
        self, name: str, state: S, body: Callable[[S, Round], S | LoopResult[T]]
    ) -> T:
        """Calls `body(state, round)` until it returns `round.done(result)`.

        Any other value is stored as the next state, in place of the round's steps. A handler
        that starts again continues with the round in progress.
        """

        def call(state: S, calls: StepCalls, number: int) -> object:
            return body(state, Round(number, Steps(calls)))

        value: T = run_blocking(self._calls.loop(name, state, call))
        return value


class AsyncSteps:
    """Like Steps, for an async handler. A step's function may return an awaitable.

    A call that stands alone, without `await`, fails the task permanently.
    """

    def __init__(self, calls: StepCalls) -> None:
        self._calls = calls

    @property
    def cleanup(self) -> AsyncSteps:
        """Each call also ends the work that a failed `gather` or `TaskGroup` has left behind."""
        return AsyncSteps(self._calls.cleanup)

    @overload
    async def run[T = Any](
        self, name: str, function: Callable[[], Awaitable[T]], **options: Unpack[RunOptions]
    ) -> T: ...
    @overload
    async def run[T = Any](
        self,
        name: str,
        function: Callable[[StepContext], Awaitable[T]],
        **options: Unpack[RunOptions],
    ) -> T: ...
    @overload
    async def run[T = Any](
        self, name: str, function: Callable[[], T], **options: Unpack[RunOptions]
    ) -> T: ...
    @overload
    async def run[T = Any](
        self, name: str, function: Callable[[StepContext], T], **options: Unpack[RunOptions]
    ) -> T: ...
    @overload
    async def run[T = Any](
        self,
        name: str,
        function: Callable[[], object] | Callable[[StepContext], object],
        *,
        result: type[T],
        **options: Unpack[RunOptions],
    ) -> T: ...
    @_must_be_awaited
    async def run[T = Any](
        self,
        name: str,
        function: Callable[[], object] | Callable[[StepContext], object],
        *,
        result: type[T] | None = None,
        **options: Unpack[RunOptions],
    ) -> T:
        value: T = await self._calls.run(name, function, result, options)
        return value

    @_must_be_awaited
    async def sleep(self, name: str, duration: StepDuration) -> None:
        await self._calls.sleep(name, duration)

    @_must_be_awaited
    async def sleep_until(self, name: str, until: datetime) -> None:
        await self._calls.sleep_until(name, until)

    @_must_be_awaited
    async def wait_for[T = Any](
        self,
        name: str,
        *,
        timeout: StepDuration | None = None,
        payload: type[T] | None = None,
        signal: str | None = None,
    ) -> Signal[T] | None:
        return await self._calls.wait_for(name, timeout, payload, signal)

    @_must_be_awaited
    async def wait_for_batch(
        self, name: str, batch_id: str, *, timeout: StepDuration | None = None
    ) -> Batch | None:
        return await self._calls.wait_for_batch(name, batch_id, timeout)

    @overload
    async def invoke[P = Any, R = Any](
        self,
        task: TaskDefinition[P, R],
        payload: P,
        *,
        name: str | None = None,
        timeout: StepDuration | None = None,
        **options: Unpack[EnqueueOptions],
    ) -> R: ...
    @overload
    async def invoke(
        self,
        task: str,
        payload: object,
        *,
        name: str | None = None,
        timeout: StepDuration | None = None,
        **options: Unpack[EnqueueOptions],
    ) -> Any: ...
    @_must_be_awaited
    async def invoke(
        self,
        task: str | TaskDefinition[Any, Any],
        payload: Any,
        *,
        name: str | None = None,
        timeout: StepDuration | None = None,
        **options: Unpack[EnqueueOptions],
    ) -> Any:
        child = await self._calls.child(task, payload, name, timeout, options)
        return await self._calls.invoke(child)

    @overload
    async def start_child[P = Any, R = Any](
        self,
        task: TaskDefinition[P, R],
        payload: P,
        *,
        name: str | None = None,
        timeout: StepDuration | None = None,
        **options: Unpack[EnqueueOptions],
    ) -> AsyncChildTask[R]: ...
    @overload
    async def start_child(
        self,
        task: str,
        payload: object,
        *,
        name: str | None = None,
        timeout: StepDuration | None = None,
        **options: Unpack[EnqueueOptions],
    ) -> AsyncChildTask[Any]: ...
    @_must_be_awaited
    async def start_child(
        self,
        task: str | TaskDefinition[Any, Any],
        payload: Any,
        *,
        name: str | None = None,
        timeout: StepDuration | None = None,
        **options: Unpack[EnqueueOptions],
    ) -> AsyncChildTask[Any]:
        child = await self._calls.child(task, payload, name, timeout, options)
        return AsyncChildTask(self._calls, child, await self._calls.start_child(child))

    @_must_be_awaited
    async def loop[S, T = Any](
        self, name: str, state: S, body: Callable[[S, AsyncRound], Awaitable[S | LoopResult[T]]]
    ) -> T:
        def call(state: S, calls: StepCalls, number: int) -> object:
            return body(state, AsyncRound(number, AsyncSteps(calls)))

        value: T = await self._calls.loop(name, state, call)
        return value
