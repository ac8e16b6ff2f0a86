"""`context.step`. The blocking and the asyncio interface are layers over the same coroutines."""

import asyncio
import inspect
import json
import re
import string
import time
from collections.abc import Callable, Coroutine, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import dataclass
from datetime import datetime
from typing import TYPE_CHECKING, Any, Generic, NoReturn, overload
from urllib.parse import quote

from typing_extensions import TypeVar, Unpack

from ._calls import definition_of
from ._definition import P, R, Schema, TaskDefinition
from ._errors import FailTask, TaskFailedError
from ._io import run_blocking
from ._options import Duration, EnqueueOptions, encode_json, encode_time, to_seconds
from ._records import Json, parse_task, value_of
from ._settlement import failure, fields_of_caught, mark_stored, restore_caught
from ._step_log import StepLog

if TYPE_CHECKING:
    from ._context import Context

T = TypeVar("T", default=Any)

_NAME = re.compile(r"(?!\.\.?$)[^\x00-\x1f\x7f-\x9f\ud800-\udfff]+")
_NAME_BYTES = 128
_ABORTED_PAUSE_SECONDS = 0.01

# The `run` step whose function is executing, with the log of its task.
_running: ContextVar[tuple[StepLog, str] | None] = ContextVar("quorumq_step", default=None)


@dataclass(frozen=True)
class StepContext:
    """The optional argument of a step's function."""

    idempotency_key: str
    """The same in every execution of this step. Pass it to the services that the step calls."""


@dataclass(frozen=True)
class Signal(Generic[T]):
    """A signal that a task has received."""

    payload: T
    """None if the signal was sent without one."""


class StepCalls:
    """The handler's side of the steps. It hands each operation to the worker's event loop."""

    def __init__(self, context: "Context", log: StepLog, *, is_async: bool) -> None:
        self._context = context
        self._log = log
        self._is_async = is_async

    async def run(self, name: str, function: Callable[..., Any], result: Any) -> Any:
        schema = _schema_of(f"result of the step {name!r}", result)
        await self._check(name)
        with self._active(name):
            step = await self._call(lambda: self._log.replay(name, "run"))
            if step is None:
                started_at, error = time.monotonic(), None
                try:
                    outcome = {"result": _encode(schema, await self._execute(name, function))}
                except FailTask as raised:
                    error, outcome = raised, {"error": failure(raised).fields["error"]}
                except Exception as raised:
                    caller = asyncio.current_task() if self._is_async else None
                    if self._log.is_delivering:
                        await self._call(lambda: self._log.await_turn(name))
                    self._log.caught[name] = fields_of_caught(raised), caller
                    raise
                duration = {"durationMs": round((time.monotonic() - started_at) * 1000)}
                step = await self._call(lambda: self._log.save(name, outcome | duration))
                if step is None and error is not None:
                    raise error
                step = step or outcome
        if "errorName" in step:
            raise restore_caught(step["errorName"], step["error"])
        if "error" in step:
            raise FailTask(step["error"])
        return _decode(schema, step)

    async def _execute(self, name: str, function: Callable[..., Any]) -> Any:
        # Keys are often sent in HTTP headers.
        key = f"{self._context.task.id}:{quote(name, safe=string.punctuation + ' ')}"
        token = _running.set((self._log, name))
        try:
            value = function(StepContext(key)) if _needs_argument(function) else function()
            if not inspect.isawaitable(value):
                return value
            if not self._is_async:
                raise TypeError(f"the function of the step {name!r} needs an async handler")
            return await value
        finally:
            _running.reset(token)

    async def sleep(self, name: str, seconds: Duration) -> None:
        duration = max(to_seconds("seconds", seconds, -float("inf")), 0)
        await self._wait(name, "sleep", "sleep", {"durationSeconds": duration})

    async def sleep_until(self, name: str, until: datetime) -> None:
        await self._wait(name, "sleep", "sleep", {"until": encode_time("until", until)})

    async def wait_for(
        self, name: str, timeout_seconds: Duration | None, payload: Any, signal: str | None
    ) -> Signal[Any] | None:
        fields: dict[str, Any] = {"signal": name if signal is None else signal}
        if timeout_seconds is not None:
            fields["timeoutSeconds"] = to_seconds("timeout_seconds", timeout_seconds)
        schema = _schema_of(f"payload of the signal {fields['signal']!r}", payload)
        step = await self._wait(name, "signal", "wait", fields)
        try:
            return None if step["state"] == "timed_out" else Signal(_decode(schema, step))
        except FailTask as error:
            advice = f"to drop the signal, retry from the step {name!r} with discard_signals"
            raise FailTask(f"{error}; {advice}") from None

    async def invoke(
        self,
        task: str | TaskDefinition[Any, Any],
        payload: Any,
        name: str | None,
        options: EnqueueOptions,
    ) -> Any:
        try:
            definition = definition_of(task)
            new = definition.with_(payload, **options)
        except (TypeError, ValueError) as error:
            await self._violate(f"step.invoke: {error}")

        async def with_child(step: Json) -> Json:
            if step["state"] == "completed":
                return step
            summary = {
                "id": step["childId"],
                "queue": definition.name,
                "state": step["childState"],
                "failureReason": step.get("childFailureReason"),
                "payload": new.fields["payload"],
                "error": step.get("error"),
                "createdAt": step["startedAt"],
                "updatedAt": step["finishedAt"],
            } | dict.fromkeys(("priority", "attempts", "maxAttempts"), 0)
            return {**step, "child": await self._log.child(parse_task(summary))}

        name = definition.name if name is None else name
        self._log.completers[name] = with_child
        step = await self._wait(name, "child", "invoke", {"task": new.fields})
        if step["state"] == "completed":
            return _decode(new.result_schema, step)
        raise mark_stored(TaskFailedError(step["child"]))

    async def load_variable(self, name: str, initial: Any) -> Any:
        await self._check(name)
        with self._active(name):
            step = await self._call(lambda: self._log.replay(name, "variable"))
        return initial if step is None else step.get("result")

    async def save_variable(self, name: str, value: Any) -> Any:
        schema = Schema(f"value of the variable {name!r}")
        fields = {"name": name, "result": _encode(schema, value)}
        with self._active(name):
            await self._call(lambda: self._log.send("variable", fields))
        return fields["result"]

    async def _wait(self, name: str, kind: str, operation: str, fields: Json) -> Json:
        await self._check(name)
        with self._active(name):
            step: Json = await self._call(lambda: self._log.wait(name, kind, operation, fields))
            return step

    async def _check(self, name: object) -> None:
        if not (
            isinstance(name, str) and _NAME.fullmatch(name) and len(name.encode()) <= _NAME_BYTES
        ):
            rule = f"1 to {_NAME_BYTES} bytes of text without control characters"
            await self._violate(f"a step name must have {rule}, not {name!r}")
        if (outer := _running.get()) is not None and outer[0] is self._log:
            text = f"the step {name!r} is called inside the step {outer[1]!r}; steps cannot nest"
            await self._violate(text)

    async def _violate(self, text: str) -> NoReturn:
        async def violate() -> NoReturn:
            self._log.violate(text)

        await self._call(violate)
        raise AssertionError("unreachable")

    @contextmanager
    def _active(self, name: str) -> Iterator[None]:
        self._log.active.add(name)
        try:
            yield
        finally:
            self._log.active.discard(name)

    async def _call(self, operation: Callable[[], Coroutine[Any, Any, Any]]) -> Any:
        if self._context.abort_reason is not None:
            # A loop that catches everything must not block the other handlers.
            if self._is_async:
                await asyncio.sleep(_ABORTED_PAUSE_SECONDS)
            else:
                time.sleep(_ABORTED_PAUSE_SECONDS)  # noqa: ASYNC251
            self._context.raise_if_aborted()
        future = asyncio.run_coroutine_threadsafe(self._log.call(operation), self._log.loop)
        return await asyncio.wrap_future(future) if self._is_async else future.result()


def _schema_of(name: str, annotation: Any) -> Schema:
    return Schema(name, Any if annotation is None else annotation)


def _encode(schema: Schema, value: Any) -> Any:
    """Returns the value as it will be read from the server, and shares nothing with it."""
    try:
        return json.loads(encode_json(schema.encode(value)))
    except ValueError as error:
        # Another attempt would repeat the work and fail in the same way.
        raise FailTask(f"invalid {error}") from None


def _decode(schema: Schema, step: Json) -> Any:
    try:
        return schema.decode(value_of(step, "result"))
    except ValueError as error:
        raise FailTask(f"invalid {error}") from None


def _needs_argument(function: Callable[..., Any]) -> bool:
    """A parameter with a default, as in `lambda page=page: ...`, is left to it."""
    try:
        inspect.signature(function).bind()
    except TypeError:
        return True
    except ValueError:  # Some built-in functions have no signature.
        pass
    return False


class StepVariable(Generic[T]):
    """The position of a loop, which survives a retry."""

    def __init__(self, calls: StepCalls, name: str, value: T) -> None:
        self._calls, self._name = calls, name
        self.value = value
        """The value that was saved last, or else the initial one."""

    def save(self, value: T) -> None:
        """Stores a JSON value. It is durable on return."""
        self.value = run_blocking(self._calls.save_variable(self._name, value))


class AsyncStepVariable(Generic[T]):
    """Like StepVariable, for asyncio."""

    def __init__(self, calls: StepCalls, name: str, value: T) -> None:
        self._calls, self._name = calls, name
        self.value = value

    async def save(self, value: T) -> None:
        self.value = await self._calls.save_variable(self._name, value)


class Steps:
    """`context.step` of a plain handler. Each name can be used once per execution.

    A call that must wait raises TaskSuspended, and the handler runs again when the wait has ended.
    """

    def __init__(self, calls: StepCalls) -> None:
        self._calls = calls

    def run(
        self,
        name: str,
        function: Callable[[], object] | Callable[[StepContext], object],
        *,
        result: type[T] | None = None,
    ) -> T:
        """Calls the function unless its outcome is stored. It runs at least once.

        Returns its result as JSON, or converted to the type `result`. A FailTask is stored, and
        raised again by later executions. So is any exception, if the task is then suspended.
        """
        value: T = run_blocking(self._calls.run(name, function, result))
        return value

    def sleep(self, name: str, seconds: Duration) -> None:
        """Waits for this long from the first call, without a worker slot or an attempt."""
        run_blocking(self._calls.sleep(name, seconds))

    def sleep_until(self, name: str, until: datetime) -> None:
        """Like `sleep`, until a time, which must have a time zone."""
        run_blocking(self._calls.sleep_until(name, until))

    def wait_for(
        self,
        name: str,
        *,
        timeout_seconds: Duration | None = None,
        payload: type[T] | None = None,
        signal: str | None = None,
    ) -> Signal[T] | None:
        """Waits for a signal named `signal`, by default `name`. Returns None after the timeout.

        Raises FailTask if its payload is not of the type `payload`.
        """
        return run_blocking(self._calls.wait_for(name, timeout_seconds, payload, signal))

    @overload
    def invoke(
        self,
        task: TaskDefinition[P, R],
        payload: P,
        *,
        name: str | None = None,
        **options: Unpack[EnqueueOptions],
    ) -> R: ...
    @overload
    def invoke(
        self,
        task: str,
        payload: object,
        *,
        name: str | None = None,
        **options: Unpack[EnqueueOptions],
    ) -> Any: ...
    def invoke(
        self,
        task: str | TaskDefinition[Any, Any],
        payload: Any,
        *,
        name: str | None = None,
        **options: Unpack[EnqueueOptions],
    ) -> Any:
        """Creates a child task once, and returns its result. `name` defaults to its queue.

        Raises TaskFailedError unless the child completed.
        """
        return run_blocking(self._calls.invoke(task, payload, name, options))

    def variable(self, name: str, initial: T) -> StepVariable[T]:
        """Returns a JSON value that the handler can save any number of times."""
        return StepVariable(
            self._calls, name, run_blocking(self._calls.load_variable(name, initial))
        )


class AsyncSteps:
    """Like Steps, for an async handler. A step's function may return an awaitable."""

    def __init__(self, calls: StepCalls) -> None:
        self._calls = calls

    async def run(
        self,
        name: str,
        function: Callable[[], object] | Callable[[StepContext], object],
        *,
        result: type[T] | None = None,
    ) -> T:
        value: T = await self._calls.run(name, function, result)
        return value

    async def sleep(self, name: str, seconds: Duration) -> None:
        await self._calls.sleep(name, seconds)

    async def sleep_until(self, name: str, until: datetime) -> None:
        await self._calls.sleep_until(name, until)

    async def wait_for(
        self,
        name: str,
        *,
        timeout_seconds: Duration | None = None,
        payload: type[T] | None = None,
        signal: str | None = None,
    ) -> Signal[T] | None:
        return await self._calls.wait_for(name, timeout_seconds, payload, signal)

    @overload
    async def invoke(
        self,
        task: TaskDefinition[P, R],
        payload: P,
        *,
        name: str | None = None,
        **options: Unpack[EnqueueOptions],
    ) -> R: ...
    @overload
    async def invoke(
        self,
        task: str,
        payload: object,
        *,
        name: str | None = None,
        **options: Unpack[EnqueueOptions],
    ) -> Any: ...
    async def invoke(
        self,
        task: str | TaskDefinition[Any, Any],
        payload: Any,
        *,
        name: str | None = None,
        **options: Unpack[EnqueueOptions],
    ) -> Any:
        return await self._calls.invoke(task, payload, name, options)

    async def variable(self, name: str, initial: T) -> AsyncStepVariable[T]:
        return AsyncStepVariable(self._calls, name, await self._calls.load_variable(name, initial))
