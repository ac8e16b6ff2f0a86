"""The handler's side of its steps, as coroutines. In a blocking handler they never suspend.

They check the arguments, convert values to and from JSON, and call the functions of steps.
"""

import asyncio
import contextvars
import inspect
import json
import logging
import math
import re
import string
import threading
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass, replace
from datetime import datetime
from functools import partial
from typing import Any, NoReturn, get_args
from urllib.parse import quote

from ._branches import Threads
from ._calls import definition_of
from ._context import current_step
from ._definition import Signals, TaskDefinition, signature_of
from ._errors import (
    FailTask,
    PostponeTask,
    QuorumQError,
    TaskAborted,
    TaskFailedError,
    TaskSuspended,
)
from ._options import (
    DELAY_SECONDS_MAX,
    BackoffPolicy,
    RunOptions,
    StepDuration,
    check_names,
    encode_json,
    encode_options,
    encode_time,
    to_seconds,
    to_step_seconds,
)
from ._records import Batch, Json, data_of, parse_batch, parse_task
from ._schema import Schema
from ._settlement import is_shutdown
from ._step_errors import Origin, restore_error, with_origin
from ._step_execution import StepAttempt, StepExecution, ended_round, unstorable
from ._step_log import ABANDONED, Call, Item, Withdrawn, round_prefix
from ._values import decode_value, encode_value

logger = logging.getLogger("quorumq.worker")

# How long an async function may continue after its task was canceled. If it were interrupted while
# a service responds, the handler would compensate for an order that has been shipped.
_CANCEL_GRACE_SECONDS = 10
_NAME = re.compile(r"(?!\.\.?$)[^\x00-\x1f\x7f-\x9f\ud800-\udfff]+")
_NAME_BYTES = 255
_DAY_SECONDS = 86_400
# A loop that catches everything must not starve the other handlers.
_CLOSED_PAUSE_SECONDS = 0.01


@dataclass(frozen=True)
class StepContext:
    """The optional argument of a step's function."""

    idempotency_key: str
    """The same in every attempt of this step. Pass it to the services that the step calls.

    It changes when a retry repeats the step after it had completed or was compensated.
    """
    attempt: int
    """The number of this attempt of the step, starting at 1."""


@dataclass(frozen=True)
class Signal[T = Any]:
    """A signal that a task has received."""

    payload: T
    """None if the signal was sent without one."""

    def __bool__(self) -> bool:
        # `if signal:` would take an approval with the payload False for granted.
        reason = "a Signal has no truth value: test `is None` or its `payload`"
        if fail_task := getattr(self, "_fail_task", None):
            fail_task(reason)
        raise TypeError(reason)

    def __reduce__(self) -> tuple[Any, ...]:
        return Signal, (self.payload,)


@dataclass(frozen=True)
class LoopResult[T = Any]:
    """What the body of a loop returns to end it. See `Round.done`."""

    result: T


@dataclass(frozen=True)
class Child:
    call: Call
    queue: str
    payload: Any
    result_schema: Schema


@dataclass(frozen=True)
class StepCalls:
    execution: StepExecution
    signals: Signals | None
    is_cleanup: bool = False
    rounds: tuple[tuple[str, int], ...] = ()
    """The enclosing loops with their rounds, outermost first."""
    is_compensation: bool = False
    """Whether one of them is a compensation, whatever other branches have received since."""

    @property
    def cleanup(self) -> StepCalls:
        return replace(self, is_cleanup=True)

    async def run(self, name: str, function: Any, result: Any, options: Mapping[str, Any]) -> Any:
        async with self._arguments("run"):
            if not callable(function):
                raise TypeError("needs a name and a function")
            schema = None if result is None or result is Any else Schema("result", result)
            call = self._call_of(name, "run")
            call.options, call.time_limit = _rules_of(options)
        step = await self._perform(call, function, schema)
        if step["state"] == "completed":
            return _decode(schema, step)
        error = restore_error(data_of(step, "errorData"), step.get("error", ""))
        stack = step.get("exception", {}).get("stack", "")
        is_out_of_attempts = not isinstance(error, FailTask)
        raise with_origin(error, Origin(call.name, self.is_cleanup, is_out_of_attempts, stack))

    async def sleep(self, name: str, duration: StepDuration) -> None:
        async with self._arguments("sleep"):
            item = Item("sleep", {"durationSeconds": to_step_seconds("duration", duration)})
            call = self._call_of(name, "sleep", item)
        await self._perform(call)

    async def sleep_until(self, name: str, until: datetime) -> None:
        async with self._arguments("sleep_until"):
            item = Item("sleep", {"until": encode_time("until", until)})
            call = self._call_of(name, "sleep", item)
        await self._perform(call)

    async def wait_for(
        self, name: str, limit: StepDuration | None, payload: Any, signal: str | None
    ) -> Signal[Any] | None:
        async with self._arguments("wait_for"):
            signal = _checked_name(name if signal is None else signal)
            schema = Schema("payload") if self.signals is None else self.signals.schema(signal)
            if payload is not None:
                schema = Schema(f"signals.{signal}", payload)
            call = self._call_of(name, "signal", Item("wait", {"signal": signal, **_limit(limit)}))
            variables = contextvars.copy_context()
            call.check = lambda step: variables.run(schema.decode, data_of(step, "result"))
        step = await self._perform(call)
        if step["state"] == "timed_out":
            return None
        received = Signal(_decode(schema, step))
        # It is not a field, which would be stored with the signal.
        object.__setattr__(received, "_fail_task", self._fail_task)
        return received

    async def wait_for_batch(
        self, name: str, batch_id: str, limit: StepDuration | None
    ) -> Batch | None:
        async with self._arguments("wait_for_batch"):
            item = Item("wait_batch", {"batchId": batch_id, **_limit(limit)})
            call = self._call_of(name, "batch", item)
        step = await self._perform(call)
        if step["state"] == "failed":
            error = QuorumQError(
                "not_found" if step["error"] == "no such batch" else "invalid_argument",
                f"the step {call.name!r} has failed: {step['error']}",
            )
            raise with_origin(error, Origin(call.name, self.is_cleanup))
        return None if step["state"] == "timed_out" else parse_batch(step["result"])

    async def child(
        self,
        task: str | TaskDefinition[Any, Any],
        payload: Any,
        name: str | None,
        limit: StepDuration | None,
        options: Any,
    ) -> Child:
        async with self._arguments("invoke"):
            definition = definition_of(task)
            new = definition.with_(payload, **options)
            new.check_independent()
            with self.execution.link.pipeline.creating("child", [new.member()]) as [sent]:
                item = Item("invoke", {"task": sent, **_limit(limit)})
            call = self._call_of(definition.name if name is None else name, "child", item)
        return Child(call, definition.name, new.fields["payload"], new.result_schema)

    async def invoke(self, child: Child) -> Any:
        return _result_of(child, await self._perform(child.call))

    async def start_child(self, child: Child) -> str:
        """Returns its id."""
        child.call.has_handle = True
        step = await self.on_loop(lambda: self.execution.start(child.call))
        if "childId" not in step:
            await self.join_child(child)
        return str(step["childId"])

    async def join_child(self, child: Child) -> Any:
        child.call.thread = threading.get_ident()
        step = await self.on_loop(lambda: self.execution.outcome(child.call))
        assert not isinstance(step, StepAttempt)
        return _result_of(child, await self._unless_canceled(step))

    async def cancel_child(self, child: Child) -> None:
        self._check_round(child.call.name)
        await self.on_loop(lambda: self.execution.request("cancel", {"name": child.call.name}))

    async def loop(self, own: str, initial: Any, body: Callable[[Any, StepCalls, int], Any]) -> Any:
        compensates = self.is_compensation or (self.is_cleanup and self.execution.follows_failure)
        async with self._arguments("loop"):
            name = self._call_of(own, "loop").name

        async def checkpoint(
            rounds: int, value: Any, is_done: bool, *, must_be_stored: bool = False
        ) -> Json:
            """Stores the state after some rounds, unless that has been done."""
            async with self._storing_state():
                result = _encode(name, "result" if is_done else "state", value)
            async with self._arguments("loop"):
                fields = {"rounds": rounds, "result": result}
                state = "completed" if is_done else "running"
                stored = {"name": name, "kind": "loop", "state": state, **fields}
                item = Item("checkpoint", fields | {"done": is_done}, stored)
                call = self._call_of(own, "loop", item)
            call.rounds, call.must_be_stored = rounds, must_be_stored
            call.is_compensation = compensates
            async with self._storing_state():
                return await self._perform(call)

        if found := await self.on_loop(lambda: self.execution.enter_loop(name, self.is_cleanup)):
            step = await checkpoint(found.get("rounds", 0), None, found["state"] == "completed")
        elif self.execution.is_beside_calls:
            # The steps of a round are dropped, so the loop itself must make a replay wait for it.
            step = await checkpoint(0, initial, False)
        else:
            async with self._storing_state():
                step = {"name": name, "state": "running", "result": _encode(name, "state", initial)}
        while step["state"] == "running":
            number = step.get("rounds", 0)
            scope = (*self.rounds, (name, number))
            inner = replace(self, rounds=scope, is_compensation=compensates)
            self.execution.state.output.part = f"round:{round_prefix(name, number)}"
            value = await self.awaited(body(_decode(None, step), inner, number), name)
            is_done = isinstance(value, LoopResult)
            is_ending = self.execution.log.ending is not None or self.execution.is_probed
            if not is_done and not self.is_cleanup:
                if not is_ending:
                    with suppress(Withdrawn):
                        step = await checkpoint(number + 1, value, False, must_be_stored=True)
                        continue
                # A body that ignores errors must not keep its task from ending. A replay calls this
                # whenever the checkpoint is not stored, even if the body had returned in time.
                await inner.run("(next round)", lambda: None, None, {})
            step = await checkpoint(number + 1, value.result if is_done else value, is_done)
        self.execution.rounds.pop(name, None)
        return _decode(None, step)

    @asynccontextmanager
    async def _storing_state(self) -> AsyncIterator[None]:
        try:
            yield
        except FailTask as error:
            await self.on_loop(partial(self.execution.fail_loop, error))
            raise

    async def awaited(self, value: Any, name: str) -> Any:
        """Returns the result of a function that may be a coroutine function."""
        if not inspect.isawaitable(value):
            return value
        if not self.execution.branches.is_async:
            if inspect.iscoroutine(value):
                value.close()
            await self._violate(f"the function of {name!r} is async, but its handler is not")
        return await value

    async def on_loop[T = Any](self, operation: Callable[[], Awaitable[T]]) -> T:
        """Runs an operation of the execution on its event loop."""
        execution, branches = self.execution, self.execution.branches
        if not isinstance(branches, Threads):
            if execution.closed_with is not None:
                await asyncio.sleep(_CLOSED_PAUSE_SECONDS)
            return await operation()

        async def outcome() -> tuple[Any, BaseException | None]:
            try:
                return await operation(), None
            except BaseException as error:
                if is_in_branch and isinstance(error, TaskSuspended):
                    execution.note_late_call()
                return None, error

        if execution.closed_with is not None:
            time.sleep(_CLOSED_PAUSE_SECONDS)  # noqa: ASYNC251
        if execution.loop.is_closed():
            raise TaskAborted("closed")
        is_in_branch = branches.is_in_branch
        value: T
        value, error = asyncio.run_coroutine_threadsafe(outcome(), execution.loop).result()
        if error is not None:
            raise error.with_traceback(None)
        return value

    async def _violate(self, reason: str) -> NoReturn:
        async def violate() -> BaseException:
            closed_with = self.execution.closed_with
            return self.execution.fail(reason) if closed_with is None else closed_with()

        raise await self.on_loop(violate)

    def _fail_task(self, reason: str) -> None:
        """Like `_violate`, for code that cannot await. Later calls reach the loop after it."""
        execution = self.execution
        if execution.closed_with is not None:
            return
        if isinstance(execution.branches, Threads):
            execution.loop.call_soon_threadsafe(execution.fail, reason)
        else:
            execution.fail(reason)

    @asynccontextmanager
    async def _arguments(self, method: str) -> AsyncIterator[None]:
        """Invalid arguments fail the task, since every attempt would pass them again."""
        if self.execution.begins_no_cleanup:
            task = self.execution.link.task
            logger.error(
                "step.%s does not run for the task %s in %s, because its handler has already "
                "ended; its branch compensates nothing further. Move the work that precedes it "
                "into a step",
                f"cleanup.{method}" if self.is_cleanup else method,
                task.id,
                task.queue,
            )
        try:
            yield
        except (TypeError, ValueError) as error:
            await self._violate(f"step.{method}: {error}")

    def _call_of(self, name: str, kind: str, item: Item | None = None) -> Call:
        prefix = round_prefix(*self.rounds[-1]) if self.rounds else ""
        name = _checked_name(prefix + _checked_name(name))
        self._check_round(name)
        outer = current_step.get()
        if outer is not None and outer.state is self.execution.state and outer.is_running:
            inside = f"inside the step {outer.call.name!r}"
            raise ValueError(f"the step {name!r} is called {inside}; steps cannot be nested")
        return Call(name, kind, self.is_cleanup, item, is_compensation=self.is_compensation)

    def _check_round(self, name: str) -> None:
        if any(self.execution.rounds.get(loop) != number for loop, number in self.rounds):
            raise ended_round(name)

    async def _perform(self, call: Call, function: Any = None, schema: Any = None) -> Json:
        turn = await self.on_loop(lambda: self.execution.perform(call))
        while isinstance(turn, StepAttempt):
            turn = await self._attempt(turn, function, schema)
        return await self._unless_canceled(turn)

    async def _unless_canceled(self, step: Json) -> Json:
        async def refusal() -> BaseException:
            return self.execution.refusal()

        if step["state"] == "canceled":
            raise await self.on_loop(refusal)
        return step

    async def _attempt(
        self, attempt: StepAttempt, function: Callable[..., Any], schema: Schema | None
    ) -> Json | StepAttempt:
        execution = self.execution
        token = current_step.set(attempt)
        try:
            if execution.branches.is_async:
                item = await self._attempt_in_task(attempt, function, schema)
            else:
                item = await self._item_of(attempt, function, schema)
        finally:
            current_step.reset(token)
        return await self.on_loop(lambda: execution.attempted(attempt, item))

    async def _attempt_in_task(
        self, attempt: StepAttempt, function: Callable[..., Any], schema: Schema | None
    ) -> Item | None:
        """In a task of its own, an aborted function is canceled without its caller."""
        job = asyncio.create_task(self._item_of(attempt, function, schema))

        def cancel_job() -> None:
            left = min(_CANCEL_GRACE_SECONDS, attempt.ends_at - time.monotonic())
            if attempt.signal.reason == "canceled":
                job.get_loop().call_later(left, job.cancel)
            else:
                job.cancel()

        attempt.signal.on_abort = cancel_job
        try:
            await asyncio.wait([job])
        except asyncio.CancelledError:
            if seconds := self.execution.seconds_to_finish(attempt):
                with suppress(asyncio.CancelledError):
                    await asyncio.wait([job], timeout=seconds)
            if attempt.signal.reason == "canceled":
                job.cancel()
            attempt.signal.abort("closed")
            try:
                await asyncio.wait([job])
            finally:
                # A function that has still succeeded must not run again.
                item = job.result() if job.done() and not job.cancelled() else None
                self.execution.end_attempt(attempt, item)
                self.execution.forget(attempt.call)
            raise
        return None if job.cancelled() else job.result()

    async def _item_of(
        self, attempt: StepAttempt, function: Callable[..., Any], schema: Schema | None
    ) -> Item | None:
        """Calls the function. Returns None if the attempt was interrupted, and does not count."""
        link, name = self.execution.link, attempt.call.name
        numbers = self.execution.log.restarts
        restarts = numbers.get(name, numbers.get(""))
        prefix = f"{link.task.id}.{restarts}" if restarts else link.task.id
        # Keys are often sent in HTTP headers.
        key = f"{prefix}:{quote(name, safe=string.punctuation + ' ')}"
        try:
            attempt.signal.raise_if_aborted()
            arguments = [StepContext(key, attempt.number)] if _needs_argument(function) else []
            value = await self.awaited(function(*arguments), name)
        except BaseException as raised:
            error, reason = raised, attempt.signal.reason
            is_mistake = self.execution.violation is not None and not attempt.call.is_cleanup
            if reason == "timeout":
                error = attempt.timeout_error()
                error.__context__ = raised
            elif reason == "canceled":
                return attempt.item(error)
            elif reason is not None or is_mistake or (link.is_stopping and is_shutdown(error)):
                return None
            return self._failed_item(attempt, error)
        try:
            return attempt.item(None, _encode(name, "result", value, schema))
        except FailTask as error:
            return self._failed_item(attempt, error)

    def _failed_item(self, attempt: StepAttempt, error: BaseException) -> Item:
        if not isinstance(error, PostponeTask):
            task = self.execution.link.task
            text = "the step %r of task %s of the queue %s failed in attempt %d"
            subjects = attempt.call.name, task.id, task.queue, attempt.number
            logger.warning(text, *subjects, exc_info=error)
        return attempt.item(error)


def _checked_name(name: object) -> str:
    if isinstance(name, str) and _NAME.fullmatch(name) and len(name.encode()) <= _NAME_BYTES:
        return name
    rule = f"1 to {_NAME_BYTES} bytes of text without control characters"
    raise ValueError(f"a name must have {rule}, not {name!r}")


def _limit(timeout: StepDuration | None) -> Json:
    return {} if timeout is None else {"timeoutSeconds": to_step_seconds("timeout", timeout)}


def _rules_of(options: Mapping[str, Any]) -> tuple[Json, float | None]:
    """Returns the fields for `fail`, and the time limit. The server would check them too late."""
    check_names(options, RunOptions.__annotations__)
    fields = encode_options(options)
    attempts, policies = fields.get("maxAttempts", 1), get_args(BackoffPolicy)
    if type(attempts) is not int or attempts < 1:
        raise ValueError(f"max_attempts: must be an integer, 1 or more, not {attempts!r}")
    if fields.get("backoffPolicy", "fixed") not in policies:
        raise ValueError(f"backoff_policy: must be one of {', '.join(policies)}")
    for name in ("backoff_seconds", "backoff_max_seconds"):
        to_seconds(name, options.get(name) or 0, 0, DELAY_SECONDS_MAX)
    limit = fields.pop("timeLimitSeconds", math.inf)
    if limit == math.inf:
        return fields, None
    return fields, to_seconds("time_limit_seconds", limit, 0.001, _DAY_SECONDS)


def _result_of(child: Child, step: Json) -> Any:
    """Uses only the step, which is the same in every execution. The child may have changed."""
    if step["state"] == "completed":
        return _decode(child.result_schema, step)
    origin = Origin(child.call.name, child.call.is_cleanup)
    if "childId" not in step and step.get("childState") == "canceled":
        raise with_origin(QuorumQError("canceled", ABANDONED), origin)
    record = {
        "id": step.get("childId", ""),
        "queue": child.queue,
        "state": step.get("childState", "failed"),
        "failureReason": step.get("childFailureReason"),
        "payload": child.payload,
        "createdAt": step["startedAt"],
        "updatedAt": step["finishedAt"],
        **{name: step[name] for name in ("error", "exception") if name in step},
        **dict.fromkeys(("priority", "attempts", "maxAttempts"), 0),
    }
    raise with_origin(TaskFailedError(parse_task(record)), origin)


def _encode(name: str, path: str, value: Any, schema: Schema | None = None) -> Any:
    """Returns the value as it will be read from the server, and shares nothing with it."""
    try:
        if schema is not None:
            return schema.encode(value)
        return json.loads(encode_json(encode_value(value, path)))
    except Exception as error:
        raise unstorable(name, str(error)) from None


def _decode(schema: Schema | None, step: Json) -> Any:
    data = data_of(step, "result")
    try:
        return decode_value(data) if schema is None else schema.decode(data)
    except ValueError as error:
        reason = f"the step {step['name']!r} cannot be read:" if schema is None else "invalid"
        raise FailTask(f"{reason} {error}") from None


def _needs_argument(function: Callable[..., Any]) -> bool:
    """A parameter with a default, as in `lambda page=page: ...`, is left to it."""
    try:
        signature_of(function).bind()
    except TypeError:
        return True
    except ValueError:  # Some built-in functions have no signature.
        pass
    return False
