"""One execution of a handler with steps (src/docs/reference/step-protocol.md).

It runs on the event loop of an async handler, and otherwise on the worker's. `_advance` decides
what happens next, each time after the handler has reacted to the last event:

1. Outcomes are delivered in the order in which the server saw them, so a race has the same winner
   in every execution.
2. Calls that are not stored, or are due for an attempt, begin.
3. If the handler only waits for steps, the task is suspended, and the handler is unwound with
   TaskSuspended. No step runs after that.
4. If a branch may still be working, the suspension is tentative, and the handler is *parked*: its
   calls stay pending, because unwinding could end that branch. If it then calls a step, the task
   is resumed, and the next execution waits longer.
"""

import asyncio
import contextvars
import logging
import math
import re
import time
import weakref
from collections.abc import Callable, Coroutine
from contextlib import suppress
from functools import cache
from inspect import CORO_CREATED, getcoroutinestate
from itertools import dropwhile
from typing import Any, Literal, Protocol

from ._branches import Branches, Waiter
from ._context import AbortSignal, AttemptState
from ._errors import AbortReason, FailTask, PostponeTask, QuorumQError, TaskAborted, TaskSuspended
from ._pipeline import Pipeline
from ._records import Json, Task, data_of
from ._settlement import ABANDON, Settlement, failure, fields_of_failed_step
from ._step_errors import Origin, with_origin
from ._step_log import (
    ABANDONED,
    Call,
    Item,
    StepLog,
    Withdrawn,
    has_finished,
    is_untaken,
    is_work_step,
    round_prefix,
)

logger = logging.getLogger("quorumq.worker")

# How often the steps are loaded: to notice a cancel, and the end of a wait.
_CANCEL_POLL_SECONDS = 5
_POLL_SECONDS = 1
_POLL_SECONDS_MIN = 0.02
# A replay waits this long, plus four times the lead, for the handler to call a stored step.
_LEAD_SECONDS = 1
# How long a branch may work outside steps before the suspension, and then while it is parked.
_WORK_SECONDS = 1
_PARKED_SECONDS = 300
# The end of such work is no event, so the branches are inspected at this interval, or longer.
_INSPECTION_SECONDS = 0.1
# Added to the time that the next execution waits for a late branch.
_GRACE_SECONDS = 0.1
# How long a function may take to end after its time limit, before the task is given up.
_OVERRUN_SECONDS = 1
# How long the steps in progress may delay the report of the handler's error.
_DRAIN_SECONDS = 5
# The same for work that the next attempt would repeat. It may be waiting for the failed branch.
_WORK_DRAIN_SECONDS = 300
# How long an interrupted step may run again after a cancel, before it is aborted.
_REPEAT_SECONDS = 10
# For how long a running compensation keeps work from beginning, and the reverse.
_EXCLUSIVE_SECONDS = 30
# A cleanup could not tell whether a `run` with a longer lead has begun, so it is stored first.
_ANNOUNCED_LEAD_MS = 100
_ANNOUNCEMENT = Item("fail", {"postpone": True, "delaySeconds": 0})
_REPETITION = Item("fail", {"postpone": True, "delaySeconds": 0, "repeat": True})
_UNSTORABLE = "has run, but its value cannot be stored"
_COALESCED_CHILDREN = 8
_POSTPONE_SECONDS = 5
# The errors after which the server may accept the same item later.
_PASSING = ("rate_limited", "insufficient_storage", "overloaded", "upgrading")
# The errors after which it never will.
_REJECTING = ("invalid_argument", "payload_too_large")
# Reports that no step is running, so that a later cancel repeats none.
YIELDED: Json = {"outcome": "yielded"}
# The server's limits.
_STEPS_MAX = 1000
_CLEANUP_STEPS_MAX = 100
# Keeps a canceled fan-out from filling the task's log.
_REPORTED_REFUSALS_MAX = 10


class StepLink(Protocol):
    """What steps need from the lease of their task. Its methods work on any thread."""

    task: Task
    pipeline: Pipeline
    time_limit: float | None
    is_stopping: bool
    started_at: float
    loop: asyncio.AbstractEventLoop
    """The worker's."""

    async def send(self, operation: str, fields: Json) -> Json: ...

    async def read(self, name: str) -> Json:
        """Returns a step with its whole value."""

    def restart_time_limit(self, seconds: float | None = None) -> None: ...

    def leave(self, settlement: Settlement) -> None:
        """Gives up the task once the handler has unwound."""

    def park(self, settlement: Settlement) -> None:
        """Gives up the task at once."""

    def unpark(self) -> None:
        """Called when a parked handler is being unwound."""

    def resume(self, grace_seconds: float) -> None: ...


class StepAttempt:
    """The function of a step while it runs."""

    def __init__(self, call: Call, state: AttemptState, time_limit: float | None) -> None:
        self.call = call
        self.state = state
        self.number: int = (call.step or {}).get("attempts", 0) + 1
        self.signal = AbortSignal()
        self.time_limit = time_limit
        self.started_at = time.monotonic()
        self.ends_at = self.started_at + (time_limit or math.inf)
        self.is_running = True
        self.timer: asyncio.TimerHandle | None = None
        if time_limit:
            # The execution may be waiting for the server at that time.
            loop = asyncio.get_running_loop()
            self.timer = loop.call_later(time_limit, self.signal.abort, "timeout")

    def item(self, error: BaseException | None, result: Any = None) -> Item:
        """Returns the item that stores its outcome."""
        duration = round((time.monotonic() - self.started_at) * 1000)
        fields = {"attempt": self.number, "durationMs": duration}
        self.call.failure = error
        if error is not None:
            return Item("fail", {**fields, **self.call.options, **fields_of_failed_step(error)})
        step = {"name": self.call.name, "kind": "run", "state": "completed", "result": result}
        return Item("save", fields if result is None else fields | {"result": result}, step)

    def timeout_error(self) -> TimeoutError:
        name = self.call.name
        return TimeoutError(f"the step {name!r} exceeded its time limit of {self.time_limit} s")


class _Unsent(Exception):
    """An item has failed, and the execution has dealt with its error."""


class StepExecution:
    def __init__(
        self,
        link: StepLink,
        state: AttemptState,
        branches: Branches,
        loop: asyncio.AbstractEventLoop,
        *,
        has_failure_hook: bool,
    ) -> None:
        self.link, self.state, self.branches, self.loop = link, state, branches, loop
        self.log = StepLog()
        self.has_skipped_cleanup = False
        """Whether the handler has returned in the place of a cleanup step."""
        self.violation: FailTask | None = None
        """The error with which the task fails, whatever its handler does."""
        self.has_seen_ending = False
        self.was_refused = False
        """Whether a step has raised the reason for the ending."""
        self._reported_refusals = 0
        self.is_cleanup_over = False
        """Whether no execution will run a further compensation of the handler."""
        self.last_delivered: str | None = None
        self.closed_with: Callable[[], BaseException] | None = None
        """Creates what every call raises once the execution is over."""
        self.rounds: dict[str, int] = {}
        """The rounds that are in progress, by the names of their loops."""
        self.discarded: list[tuple[Coroutine[Any, Any, Any], str, bool]] = []
        """The calls that seem to lack `await`, each with its text and whether it is a cleanup."""
        self._open_fields = {"failureHook": True} if has_failure_hook else {}
        # `finishing`: the handler has returned. Its calls still begin, and its work goes on to its
        # end. `probing`: see `probe_branches`. `ended`: no call begins.
        self._phase: Literal["open", "finishing", "probing", "ended"] = "open"
        self._calls: dict[Call, None] = {}
        self._attempts: dict[Call, StepAttempt] = {}
        self._conditions: dict[Waiter, Callable[[], bool]] = {}
        # The failures that the handler has received, to be confirmed before any new step.
        self._unconfirmed: list[str] = []
        self._is_unwinding = False
        # Whether several branches have been active since a step was refused.
        self._ends_in_branches = False
        self.branch_failures: dict[str, Json] = {}
        """The cleanup steps that have failed beside other branches, whose errors may be lost."""
        self.owes_cleanup = False
        """Whether a failed cleanup step stays unconfirmed, so that a retry of the task runs it."""
        # Set if a cleanup step that is called now is a compensation; "turn" if it has the turn too.
        self._compensates: Literal["failure", "turn"] | None = None
        # Whether a cleanup step has been called beside an abandoned branch, and whether calls have
        # been made since the branches were last inspected.
        self._ends_branches = self._has_unknown_branches = False
        self._has_compensations = False
        # Whether an earlier execution has begun a compensation that this one has called, after the
        # attempts beside it had ended.
        self._replays_compensation = False
        self._is_ending_confirmed = False
        self._is_first_step_unreported = False
        # Why the task is given up once no step is running.
        self._departure: Settlement | None = None
        # The last attempt that has failed under this lease.
        self._failed: Call | None = None
        # The futures that a parked handler awaited at its suspension.
        self._parked: set[Waiter] | None = None
        self._expects_late_calls = False
        # Nothing proceeds while the steps are stale. A load never overlaps a change.
        self._is_stale = True
        self._changes = 0
        self._entering_loops = 0
        self._loading = asyncio.Lock()
        self._loaded_at = self._delivered_at = link.started_at
        # Whether the handler has received a child's outcome since it last called a step.
        self._is_collecting = False
        self._received_order = 0.0
        # When the work of an ending task is aborted, unless that has happened.
        self._abort_at = math.inf
        # Whether a function has ended without an outcome.
        self._has_lost_attempt = False
        # The last stored step that a later outcome has overtaken.
        self._overtaken: str | None = None
        # The error of a loop whose state cannot be stored.
        self._loop_error: str | None = None
        self._rejections = 0
        self._changed = asyncio.Event()
        self._wake_at = math.inf
        self._drained_at = 0.0
        self._jobs: set[asyncio.Task[None]] = set()
        self._is_started = False

    # The handler's side.

    async def perform(self, call: Call) -> Json | StepAttempt:
        """Returns the step when it is its outcome's turn, or an attempt for the caller to make."""
        self._enter(call)
        return await self.outcome(call)

    async def outcome(self, call: Call) -> Json | StepAttempt:
        self._check_open()
        if call.error is not None:
            raise call.error
        if call not in self._calls and call.step is not None:
            return call.step
        self.branches.note(call)
        waiter: Waiter = self.loop.create_future()
        call.waiters.append(waiter)
        self.changed()
        try:
            result: Json | StepAttempt = await waiter
            return result
        except asyncio.CancelledError:
            self.forget(call)
            raise
        finally:
            call.waiters.remove(waiter)

    async def start(self, call: Call) -> Json:
        """Returns the step as soon as it is stored."""
        self._enter(call)
        self.branches.note(call)
        await self.until(lambda: call.step is not None or call.error is not None)
        if call.step is None:
            raise call.error or AssertionError
        return call.step

    async def attempted(self, attempt: StepAttempt, item: Item | None) -> Json | StepAttempt:
        """Stores the outcome of an attempt, or None if it does not count. Then like `perform`."""
        has_succeeded = item is not None and item.operation == "save"
        if has_succeeded and not attempt.is_running and attempt.signal.reason == "timeout":
            logger.warning(
                "the step %r of task %s of the queue %s has succeeded after it had failed by its "
                "time limit; give what it calls a shorter timeout",
                *(attempt.call.name, self.link.task.id, self.link.task.queue),
            )
        if self.closed_with is None:
            self.end_attempt(attempt, item)
        elif item is not None and has_succeeded and attempt.is_running:
            # The lease may last long enough to spare the next execution this step.
            with suppress(QuorumQError):
                await self.link.send("save", _fields_of(attempt.call, item))
        return await self.outcome(attempt.call)

    def end_attempt(self, attempt: StepAttempt, item: Item | None) -> None:
        if not attempt.is_running:
            return
        attempt.is_running = False
        if attempt.timer is not None:
            attempt.timer.cancel()
        del self._attempts[attempt.call]
        if attempt.signal.reason == "canceled" and (item is None or item.operation == "fail"):
            self._warn(f"the step {attempt.call.name!r} was aborted, and may still take effect")
        self._limit_time()
        if item is None:
            attempt.call.is_busy, self._has_lost_attempt = False, True
        else:
            self._store(attempt.call, item)
        self.changed()

    def seconds_to_finish(self, attempt: StepAttempt) -> float:
        """How long a function continues after its caller was canceled.

        If the cause is a failure, a compensation may follow, and must not overtake the function.
        """
        reasons = {attempt.signal.reason, self.state.signal.reason}
        if reasons - {None, "canceled"} or self.closed_with:
            return 0
        return _EXCLUSIVE_SECONDS if self.follows_failure or self.branches.is_group_aborting else 0

    def forget(self, call: Call) -> None:
        """The caller was canceled. A wait then leaves its signal to the next one."""
        is_started = call.kind == "child" and not call.is_cleanup and not call.is_due
        if is_started and (self.follows_failure or self.branches.is_group_aborting):
            call.branch = "left" if call.branch == "live" else call.branch
        elif not call.has_handle:
            self._calls.pop(call, None)
        if call in self._attempts:
            self.end_attempt(self._attempts[call], None)
        self.changed()

    async def enter_loop(self, name: str, is_cleanup: bool) -> Json | None:
        """Registers a loop, and returns its stored step."""
        self._reserve(name)
        self._suspect_branches(is_cleanup)
        self._entering_loops += 1
        try:
            await self.opened()
        finally:
            self._entering_loops -= 1
            self.changed()
        # The first round gets as much time to call a step as the later ones.
        if self._phase == "finishing" and not self._calls:
            self._delivered_at = time.monotonic()
        step = self.log.steps.get(name)
        self.rounds[name] = (step or {}).get("rounds", 0)
        return step

    async def fail_loop(self, error: FailTask) -> None:
        """Fails the task if a loop's state cannot be stored. Returns if the loop must raise."""
        if _is_unstorable(str(error)):
            self._loop_error = str(error)
            await self.until(self._is_compensating)
            self._loop_error = None

    @property
    def follows_failure(self) -> bool:
        """Whether a cleanup step that is called now is a compensation."""
        return self._compensates is not None

    @property
    def is_beside_calls(self) -> bool:
        """Whether a call that is made now follows an outcome, while another call may end."""
        return self.last_delivered is not None and bool(self._calls)

    async def opened(self) -> None:
        await self.until(lambda: not self._is_stale)

    async def until(self, condition: Callable[[], bool]) -> None:
        """Returns when a condition holds. It is tested after every change."""
        self._check_open()
        waiter: Waiter = self.loop.create_future()
        self._conditions[waiter] = condition
        self.changed()
        try:
            await waiter
        finally:
            del self._conditions[waiter]

    async def request(self, operation: str, fields: Json) -> Json:
        """Sends an item. If that fails, the task is given up, and the handler sees no error."""
        await self.opened()
        self._changes += 1
        try:
            async with self._loading:
                return await self._send(operation, fields)
        except _Unsent:
            pass
        finally:
            self._changes -= 1
            self.changed()
        await self.until(lambda: self._departure is None and self.violation is not None)
        raise self.fail("")

    def fail(self, reason: str) -> FailTask:
        """Makes the task fail permanently when its handler ends. Returns the error to raise."""
        self.violation = self.violation or with_origin(FailTask(reason), Origin())
        self.changed()
        return with_origin(FailTask(str(self.violation)), Origin())

    def refusal(self) -> QuorumQError:
        """Returns the error that the steps of an ending task raise."""
        if self.is_probed:
            text = "the handler has failed in another branch"
            return with_origin(QuorumQError("canceled", text), Origin())
        self.was_refused = True
        self._announce_ending()
        return self._reason_of_ending()

    async def drain(self, *, has_raised: bool, cause: str | None, is_retried: bool) -> None:
        """Called when the handler has ended.

        If it has returned, its last calls begin, and its work finishes. Otherwise this waits for
        the steps in progress, which the next attempt would repeat. `cause` is the step whose error
        it has raised, and `is_retried` tells whether it starts again after that error.
        """
        self._check_awaited()
        if not self._is_started:
            await self.branches.react()
        if not self._is_started:
            return
        # The wait does not count against the handler's time limit.
        limit, wait = self.link.time_limit, _DRAIN_SECONDS + _WORK_DRAIN_SECONDS
        self.link.restart_time_limit(limit + wait if limit and is_retried else None)
        self._drained_at = time.monotonic()
        deadline = self._drained_at + _DRAIN_SECONDS

        def is_overdue() -> bool:
            self._wake_in(_INSPECTION_SECONDS)
            is_working = any(one.signal.reason is None for one in self._attempts.values())
            would_repeat = is_retried and is_working and self.log.ending is None
            return time.monotonic() >= deadline + (_WORK_DRAIN_SECONDS if would_repeat else 0)

        def has_cleaned_up() -> bool:
            if any(call.is_awaited or call.is_busy for call in self._calls):
                return False
            if self._has_late_steps() and self._waits_for_call_before(math.inf):
                return False
            if self._are_idle():
                return not self._holds_for(self._compensation_seconds)
            if self._waits_for_gathered():
                return False
            self._limit_time(max(0, deadline - time.monotonic()))
            return is_overdue() and not self._holds_for(_DRAIN_SECONDS)

        def is_drained() -> bool:
            if has_raised:
                return self._changes == 0 and (not self._attempts or is_overdue())
            return self._changes == 0 and not any(c.step is None and c.is_due for c in self._calls)

        if self.log.ending is not None:
            # `gather` raises the error of its first branch while the others still clean up.
            self._phase, self._is_unwinding = "open", True
            self._leave_unconfirmed(cause)
            await self.until(has_cleaned_up)
            self._leave_unconfirmed(*self.branch_failures)
            self._is_unwinding = False
        self._phase = "ended" if has_raised else "finishing"
        await self.until(is_drained)
        if not has_raised and (self.rounds or self._has_open_calls() or self._has_late_steps()):
            await self.until(self._are_branches_quiet)
            await self.until(is_drained)
        self._phase = "ended"
        # A result does not wait for a branch that works outside steps. Its next call is reported.
        self.is_cleanup_over |= not has_raised and self.branches.are_gathered
        # A result must not stand for work that was undone.
        skipped = self.log.next_cleanup() if self.log.used and not has_raised else None
        if skipped is not None and not await self.has_branches():
            self.has_skipped_cleanup = True
            if self.log.ending is None:
                self._fail_for_skipping(skipped)

    async def has_branches(self) -> bool:
        """Whether a handler that has raised may have left other branches behind."""
        answers: list[bool] = []

        def inspect() -> bool:
            is_left = bool(self._calls) or self.branches.quiet_seconds > 0
            answers.append(is_left or self._has_late_steps() or not self._are_idle())
            return True

        await self.until(inspect)
        return answers[0]

    async def probe_branches(self) -> bool:
        """Whether the other branches of a handler that has failed for good have a compensation.

        They receive the outcomes that are stored, and then refusals that are not. If none reacts
        with a cleanup step, the task needs no cleanup, which would cancel its children.
        """

        def compensates() -> bool:
            return any(call.is_cleanup and not call.has_outcome for call in self._calls)

        self._phase = "probing"
        self._limit_time()
        self._abort_work(includes_handler=False)
        await self.until(
            lambda: (compensates() and not self._attempts) or self._are_branches_quiet()
        )
        await self.until(lambda: self._changes == 0)
        self.is_cleanup_over = not compensates()
        return not self.is_cleanup_over

    def _leave_unconfirmed(self, *names: str | None) -> None:
        """Notes that no later step acts on these failures."""
        left = [name for name in self._unconfirmed if name in names]
        self.owes_cleanup |= any("cleanup" in self.log.steps.get(name, {}) for name in left)
        self._unconfirmed = [name for name in self._unconfirmed if name not in names]

    @property
    def _compensation_seconds(self) -> float:
        """How long idle branches get to call a compensation. A thread may only seem idle."""
        return _WORK_SECONDS if self.branches.quiet_seconds > 0 else 0

    @property
    def begins_no_cleanup(self) -> bool:
        """Whether a compensation that is called now will never run."""
        return self.is_cleanup_over and self._phase in ("probing", "ended")

    @property
    def departure_error(self) -> BaseException | None:
        """The error for which a handler is unwound: its attempt's, or that of a step to retry."""
        if self._departure is not None and self._departure.error is not None:
            return self._departure.error
        return self._failed.failure if self._failed and self._failed.is_waiting else None

    @property
    def is_at_rest(self) -> bool:
        """Whether the outcome of every function that has begun is stored."""
        is_working = self._attempts or self._changes or self._has_lost_attempt
        return not is_working and self._departure is None

    @property
    def is_probed(self) -> bool:
        return self._phase == "probing"

    def _are_branches_quiet(self) -> bool:
        """A branch that is between two steps gets some time to call the next."""
        if self._has_open_calls():
            return False
        if self._has_late_steps() and self._waits_for_call_before(math.inf):
            return False
        if self.is_probed and not self._are_idle() and self._waits_for_gathered():
            return False
        quiet = self._compensation_seconds if self.is_probed else self.branches.quiet_seconds
        return not self._holds_for(quiet if self._are_idle() else _WORK_SECONDS)

    def _waits_for_gathered(self) -> bool:
        """What a failed `gather` has left may compensate, unlike the task of a connection pool."""
        seconds = _EXCLUSIVE_SECONDS + max(0, self._drained_at - self._delivered_at)
        if not (self.branches.are_gathered and self._holds_for(seconds)):
            return False
        self._limit_time(_INSPECTION_SECONDS)
        return True

    def _has_open_calls(self) -> bool:
        if self._entering_loops > 0 or self._loop_error is not None:
            return True
        return any(call.is_busy or self._is_wanted(call) for call in self._calls)

    def _has_late_steps(self) -> bool:
        """Whether an earlier execution has called a step which this one has not reached."""
        return self.log.first_uncalled() is not None and not self.log.is_replayed

    def _is_wanted(self, call: Call) -> bool:
        """The waits of a handler that has returned are dropped, unless they have led to work."""
        if call.holds_cleanup:
            return True
        if self._phase != "finishing" or call.kind in ("run", "loop"):
            return call.is_awaited
        # Work comes first: an execution whose handler had returned received no other outcomes.
        may_lead = self.log.precedes_uncalled_work
        work = (one for one in self._calls if one.kind in ("run", "loop") and one.is_awaited)
        return call.is_awaited and may_lead(call) and not any(map(may_lead, work))

    async def confirm_ending(self) -> None:
        await self.request("confirm", self._confirmation())
        self._unconfirmed, self._is_ending_confirmed = [], True

    async def begin_hook(self) -> None:
        """Lets a cleanup hook use the execution."""
        await self.until(lambda: not self._attempts and self._changes == 0)
        # A hook may refund an order whose shipment has failed, so no cleanup step stays owed.
        self._unconfirmed += [
            name
            for name, step in self.log.steps.items()
            if step.get("cleanup") and step["state"] == "failed" and name not in self._unconfirmed
        ]
        await self.confirm_ending()
        for call in list(self._calls):
            self._reject(call, asyncio.CancelledError("the handler has ended"))
        self.violation, self.has_seen_ending, self._phase = None, True, "open"
        self.log.pinned = None
        self.state.renew_signal()
        self._limit_time()

    # The worker's side.

    def changed(self) -> None:
        self._changed.set()
        if not self._is_started and self.closed_with is None:
            self._is_started = True
            self._spawn(self._run())

    def stop(self) -> None:
        """The link has begun to stop."""
        self._changed.set()

    def interrupt(self, reason: AbortReason) -> None:
        """The attempt is over: its lease is lost, its time is up, or it was canceled by force."""
        for attempt in self._attempts.values():
            attempt.signal.abort(reason)
        self.close(lambda: TaskAborted(reason))

    def unpark(self) -> None:
        if self._parked is not None and self.closed_with is None:
            self._unwind()
            self.link.unpark()

    def note_late_call(self) -> None:
        """A thread that was not known at the suspension has called a step."""
        if self._expects_late_calls:
            self._expects_late_calls = False
            self._resume()

    def close(self, error: Callable[[], BaseException]) -> None:
        """Makes the calls in progress, and all later ones, raise `error()`."""
        if self.closed_with is None:
            self.closed_with = error
            for waiter in self._waiters():
                waiter.set_exception(error())
            self._changed.set()

    # Calls.

    def _check_open(self) -> None:
        if self.closed_with is not None:
            raise self.closed_with()

    def _check_awaited(self) -> None:
        while self.discarded:
            coroutine, text, is_cleanup = self.discarded.pop(0)
            is_unstarted = getcoroutinestate(coroutine) == CORO_CREATED
            # A built-in has no frame, so `calls.extend(map(step.run, ...))` only seems to discard.
            kept = weakref.ref(coroutine)
            del coroutine
            if is_unstarted and kept() is None:
                error = FailTask(f"the step call {text} has not run, because it is not awaited")
                self.fail(str(error))
                if is_cleanup:
                    self.violation = with_origin(error, Origin(is_cleanup=True))
                    self.owes_cleanup = True

    def _enter(self, call: Call) -> None:
        self._check_open()
        if call.rounds is None:
            self._reserve(call.name)
        call.lead_ms = max(round((time.monotonic() - self._delivered_at) * 1000), 1)
        if not self._is_started:
            self._delivered_at = time.monotonic()
        # No execution begins a step after a refusal, in an abandoned branch, or before it has
        # confirmed the failures.
        is_abandoned = self._ends_branches and asyncio.current_task() in self.branches.abandoned()
        is_unbegun = self.has_seen_ending or is_abandoned or self._unconfirmed
        call.after_order = math.inf if is_unbegun else self._received_order
        if call.is_cleanup and self.follows_failure:
            call.is_compensation, call.has_turn = True, self._compensates == "turn"
        self._has_compensations |= call.is_compensation
        self._suspect_branches(call.is_cleanup)
        self._calls[call] = None
        self._is_collecting = False
        self._learn(call)
        if call.is_compensation and call.step is not None:
            self._replays_compensation |= is_work_step(call.step)

    def _suspect_branches(self, is_cleanup: bool) -> None:
        """A refund must be the last thing that happens to a charge, so a cleanup step ends the
        branches that a failure has abandoned."""
        if is_cleanup:
            self._ends_branches |= self.branches.end_gathered()
            for call in self._calls:
                if call.branch == "left" and not call.is_awaited:
                    call.branch, self._ends_branches = "abandoned", True
        self._has_unknown_branches = self._ends_branches

    def _find_abandoned(self) -> None:
        self._has_unknown_branches = False
        tasks = self.branches.abandoned()
        for call in self._calls:
            is_work = call.kind in ("run", "child") and not call.is_cleanup
            if is_work and call.task in tasks and call.branch != "canceled":
                call.branch = "abandoned"
        if any(call.branch == "abandoned" for call in self._calls):
            # They wait for its running attempt, even if the error was not that of a step.
            self._has_compensations = True
            for call in self._calls:
                call.is_compensation |= call.is_cleanup and call.is_due

    def _must_end(self, call: Call) -> bool:
        """Whether an abandoned call needs an item that ends it. An ending does that too."""
        is_open = call.branch == "abandoned" and not (call.is_busy or call.has_outcome)
        return is_open and self.log.ending is None

    def _end_abandoned(self, call: Call) -> None:
        """Every end is stored, because it may decide a race."""
        error = QuorumQError("canceled", ABANDONED)
        text = f"the step {call.name!r} is canceled, because {ABANDONED}"
        self._report_refusal(text)
        if self._reported_refusals > 2 * _STEPS_MAX:
            # A loop that ignores every error would never end.
            advice = "but its own branch keeps calling steps; raise that error again"
            return self._reject(call, self.fail(f"{text}, {advice}"))
        call.is_busy, call.busy_since = True, time.monotonic()
        if call.kind == "run":
            fields = {**_refusal_of(call).fields, **fields_of_failed_step(error), "maxAttempts": 1}
            self._store(call, Item("fail", fields), is_final=True)
        elif call.step is None:
            self._store(call, Item("refuse", {}), is_final=True)
        else:
            call.branch = "canceled"
            self._store(call, Item("cancel", {}, call.step))

    def _is_held(self, call: Call) -> bool:
        """Whether a new cleanup step, or the checkpoint of its round, waits for the end of an
        abandoned call."""
        if not self._ends_branches:
            return False
        if call.rounds is None:
            is_new = call.is_cleanup and call.step is None
            return is_new and any(one.holds_cleanup for one in self._calls)
        prefix = round_prefix(call.name, call.rounds - 1)
        return any(one.name.startswith(prefix) and self._is_held(one) for one in self._calls)

    def _reserve(self, name: str) -> None:
        if name in self.log.used:
            advice = "add an index to the name, or use step.loop and the `step` of its round"
            self.fail(f"the step name {name!r} is used twice; {advice}")
        # Only hooks open the steps before the first call. A cleanup must then replay the handler,
        # even if this step is never stored.
        is_open = self.log.generation is not None and self.log.ending is None
        if is_open and not self.log.used and not self.log.has_work:
            self._is_first_step_unreported = self._is_stale = True
        if name == self._overtaken:
            logger.warning(
                "task %s has reached its step %r too late, so a race may have had another winner "
                "than before; move the slow work that precedes it into step.run",
                *(self.link.task.id, name),
            )
        self.log.used.add(name)

    def _learn(self, call: Call) -> None:
        step = self.log.steps.get(call.name)
        if step is None or step["kind"] == call.kind:
            call.learn(step)
        else:
            kinds = f"{step['kind']}, not {call.kind}"
            self._reject(call, self.fail(f"the step {call.name!r} is stored with the kind {kinds}"))

    def _waiters(self) -> set[Waiter]:
        waiters = [*self._conditions, *(one for call in self._calls for one in call.waiters)]
        return {one for one in waiters if not one.done()}

    def _are_idle(self) -> bool:
        return self.branches.are_idle(self._calls, self._waiters())

    def _resolve(self, call: Call, value: Json | StepAttempt) -> None:
        for waiter in call.waiters:
            if not waiter.done():
                waiter.set_result(value)

    def _reject(self, call: Call, error: BaseException) -> None:
        self._calls.pop(call, None)
        call.error = error
        for waiter in call.waiters:
            if not waiter.done():
                waiter.set_exception(error)
        self.changed()

    def _spawn(self, coroutine: Coroutine[Any, Any, None]) -> None:
        # In the handler's context, the job would count as one of its branches.
        job = contextvars.Context().run(self.loop.create_task, coroutine)
        self._jobs.add(job)
        job.add_done_callback(self._jobs.discard)

    def _wake_in(self, seconds: float) -> None:
        self._wake_at = min(self._wake_at, time.monotonic() + seconds)

    async def _run(self) -> None:
        while True:
            await self.branches.react()
            if self.closed_with is not None:
                return
            self._changed.clear()
            self._wake_at = math.inf
            try:
                await self._advance()
            except _Unsent:
                # Nothing can continue without that request.
                if self.violation is not None:
                    self._depart(failure(self.violation))
            except Exception as error:
                self._depart(failure(error))
            delay = min(self._wake_at - time.monotonic(), _PARKED_SECONDS)
            timer = self.loop.call_later(delay, self._changed.set)
            await self._changed.wait()
            timer.cancel()

    async def _advance(self) -> None:
        self._check_awaited()
        if self._parked is not None:
            return self._advance_parked()
        self._watch_attempts()
        if time.monotonic() >= self._abort_at:
            self._abort_work(includes_handler=True)
        self._wake_at = min(self._wake_at, self._abort_at)
        is_due = self.log.ending is not None and self._abort_at == math.inf
        if is_due and not self.has_seen_ending and self._has_replayed_work():
            self.state.signal.abort("canceled", self.refusal)
        if self._resolve_conditions() or self._reject_calls():
            return self.changed()
        if self._departure is not None:
            # A handler outside its steps keeps the task until it ends or calls one.
            is_in_step = bool(self._calls or self._conditions)
            if is_in_step and not self._attempts and self._changes == 0:
                self._leave(self._departure)
            return None
        self._watch_steps()
        if not self._is_stale:
            await self._advance_calls()
        elif self._changes == 0:
            await self._load()

    def _resolve_conditions(self) -> bool:
        met = [one for one, holds in self._conditions.items() if not one.done() and holds()]
        for waiter in met:
            waiter.set_result(None)
        return bool(met)

    def _reject_calls(self) -> bool:
        """After a violation, only cleanup steps run."""
        if self.violation is None or self._phase == "ended":
            return False
        may_clean_up = len(self.log.steps) < _STEPS_MAX + _CLEANUP_STEPS_MAX
        calls = [c for c in self._calls if not c.is_busy and not (c.is_cleanup and may_clean_up)]
        self._rejections += len(calls)
        if calls and self._rejections > 2 * _STEPS_MAX:
            # A loop that ignores every error would never end.
            self._leave(failure(self.violation))
        for call in calls:
            self._reject(call, self.fail(""))
        return bool(calls)

    async def _advance_calls(self) -> None:
        if self._loop_error is not None and self._phase != "ended" and not self._is_compensating():
            return await self._fail_with(self._loop_error)
        if self._has_unknown_branches:
            self._find_abandoned()
        if self.is_probed:
            self._feign_refusals()
        # In a round that is being dropped, a branch could not finish what it began on an outcome.
        # A worker that stops leaves the checkpoint to the next, which drops the round too.
        is_left = self.link.is_stopping and not self.is_probed
        dropped = tuple(
            round_prefix(one.name, one.rounds - 1)
            for one in self._calls
            if one.rounds and (one.is_busy or (one.is_due and is_left))
        )
        staying = (call for call in self._calls if not call.name.startswith(dropped))
        outcomes = (call for call in staying if call.has_outcome and self._is_wanted(call))
        first = min(outcomes, key=lambda call: (self.log.is_last(call), call.order), default=None)
        if self._phase == "ended":
            first = None
        calls = (call for call in self._calls if call.is_due or self._must_end(call))
        due = self._in_turn(list(filter(self._may_begin, calls)))
        if first is not None and self._may_have_canceled(first):
            due = [call for call in due if call.kind != "run"]
        is_any_ready = bool(due)
        if any(map(self._is_live_work, due)) and self._approaches_cleanup(first):
            due = [call for call in due if not self._is_live_work(call)]
        if any(call.is_cleanup and call.step is None for call in due) and self._misses_work():
            due = [call for call in due if not call.is_cleanup or call.step is not None]
        if due:
            await self._begin(due)
        elif first is None:
            if not is_any_ready:
                await self._rest()
        elif any(call.is_busy and call.is_announced for call in self._calls):
            # An outcome could cancel the task of the step that is about to begin.
            return
        elif not (self._waits_for_call_before(first.order) or self._waits_for_branches(first)):
            await self._deliver(first)

    def _misses_work(self) -> bool:
        """Whether a new cleanup step may have to end stored work that a slow branch of a replay has
        yet to call."""
        is_missing = self._ends_branches and self.log.has_uncalled_work and not self._are_idle()
        if not (is_missing and self._holds_for(_EXCLUSIVE_SECONDS)):
            return False
        self._limit_time(_INSPECTION_SECONDS)
        return True

    def _is_live_work(self, call: Call) -> bool:
        is_work = call.kind in ("run", "child") and not call.is_cleanup
        return is_work and call.branch in ("live", "left") and not self._is_refused(call)

    def _approaches_cleanup(self, first: Call | None) -> bool:
        """Whether a replay is on its way to a stored cleanup step, which may end the branch of due
        work. That branch can be ahead of its first execution: it has resumed a loop, or been
        faster outside steps."""
        sequence = self.log.uncalled_cleanup
        if sequence == 0:
            return False
        precedes = first is not None and first.order < sequence
        return precedes or self._entering_loops > 0 or self._waits_for_call_before(sequence)

    def _may_have_canceled(self, call: Call) -> bool:
        """Whether an outcome may have made an earlier execution cancel the functions beside it.

        After a failure it lets them finish, so they were interrupted unless a step follows.
        """
        is_failure = (call.step or {}).get("state") in ("failed", "canceled")
        return not call.is_new and not (is_failure and self.log.steps.keys() <= self.log.used)

    def _waits_for_branches(self, call: Call) -> bool:
        """The first outcome after a cancel waits for the calls that may have been interrupted."""
        is_first = self._received_order < self.log.interrupted_before < call.order
        return is_first and self._holds_for(_LEAD_SECONDS)

    def _feign_refusals(self) -> None:
        """Gives the calls the outcomes that a cleanup would, without storing them."""
        calls = [one for one in self._calls if not (one.is_busy or one.is_cleanup)]
        for call in sorted(calls, key=lambda one: one.kind == "loop"):
            if call.kind == "loop":
                # As in the cleanup, it goes on only after the outcomes and refusals of the others.
                is_next = not any(one.has_outcome and self._is_wanted(one) for one in self._calls)
                if is_next and call.is_due and call.item is not None:
                    self._skip_checkpoint(call, call.item)
            elif not call.has_outcome or is_untaken(call.step or {}):
                call.learn({"name": call.name, "kind": call.kind, "state": "canceled"})
                self.changed()

    def _is_overtaken(self, call: Call) -> bool:
        return self.log.ending is not None and not call.is_cleanup and call.kind != "loop"

    def _warn(self, text: str) -> None:
        """Adds a line to the task's log and to the worker's."""
        self.state.log(text)
        logger.warning("task %s: %s", self.link.task.id, text)

    def _report_refusal(self, text: str) -> None:
        self._reported_refusals += 1
        if self._reported_refusals <= _REPORTED_REFUSALS_MAX:
            self._warn(text)

    def _is_refused(self, call: Call) -> bool:
        """A `run` that a failed worker may have begun runs again, to tell what it has done."""
        after_order = call.after_order if call.step is None else 0
        is_repeated = call.kind == "run" and after_order < self.log.interrupted_before
        if is_repeated and call.branch == "abandoned":
            is_repeated = not self._replays_compensation
        return self._is_overtaken(call) and not is_repeated

    def _may_begin(self, call: Call) -> bool:
        """Whether nothing but the server's confirmation keeps a due call from beginning."""
        if self._phase in ("probing", "ended") or (call.kind == "run" and not call.is_awaited):
            return False
        # The cleanup of its own branch may be the stored step that follows.
        if self._must_end(call):
            return True
        # A replay may not reach a cleanup step that was stored, but has not run.
        is_stopped = self.link.is_stopping and not (call.is_cleanup and call.is_announced)
        if is_stopped and call.kind in ("run", "loop") and not self._is_refused(call):
            return False
        if self._is_held(call):
            return False
        if call.step is None and self._leaves_path(call):
            return False
        if call.rounds is None:
            return True
        # The round's last calls must begin before its steps are dropped.
        prefix = round_prefix(call.name, call.rounds - 1)
        inner = (one for one in self._calls if one.name.startswith(prefix))
        return self._changes == 0 and all(o.step is not None or o.is_busy for o in inner)

    def _leaves_path(self, call: Call) -> bool:
        """Whether a new step must wait for a stored one.

        Work in the place of a cleanup would continue what that has undone.
        """
        may_work = self.log.ending is None or (call.kind == "run" and not self._is_refused(call))
        if may_work and not call.is_cleanup and not self.log.is_pin_unreached:
            self.log.pinned = self.log.next_cleanup()
        return self.log.is_pin_unreached and self.violation is None

    def _fail_for_skipping(self, name: str) -> FailTask:
        is_completed = self.log.steps.get(name, {}).get("state") == "completed"
        progress = "completed" if is_completed else "begun"
        return self.fail(
            f"the handler does not reach the step {name!r} again, which has already {progress}. "
            "An error outside a step has changed its path: move the code that can fail into "
            "step.run. If the code has changed and no work was undone, retry the task with force"
        )

    def _in_turn(self, due: list[Call]) -> list[Call]:
        """Returns the due calls that may begin now.

        Work and compensation take turns in the order of their calls, because the other branches of
        a `gather` that has raised continue: a refund must not overtake a charge, nor may a shipment
        begin beside it. One function may need the other, so a long attempt stops counting, which
        the poll for a cancel notices. A checkpoint keeps the turn of its loop, but never waits.
        """
        if not due or (self.log.is_pin_unreached and self.violation is None):
            return due
        since = time.monotonic() - _EXCLUSIVE_SECONDS

        def is_active(call: Call) -> bool:
            takes_turns = call.has_turn if call.kind == "loop" else call.kind in ("run", "child")
            if not takes_turns or call.is_cleanup != call.is_compensation:
                return False
            if call.is_busy:
                return call.busy_since > since
            if call.is_due:
                is_refused = self._is_refused(call) or self._must_end(call)
                return self._may_begin(call) and not is_refused
            return call.is_cleanup and call.has_outcome and self._is_wanted(call)

        active = sorted(filter(is_active, self._calls), key=lambda c: (-c.is_busy, -c.has_turn))
        held = set(dropwhile(lambda call: call.is_cleanup == active[0].is_cleanup, active))
        return [call for call in due if call.kind == "loop" or call not in held]

    def _needs_confirmation(self, call: Call) -> bool:
        """A retry of the task must not reopen a failure on which this step may be acting."""
        if self.log.ending is not None and call.is_cleanup and not self._is_ending_confirmed:
            return True
        is_repeated = call.step is not None and call.step["state"] == "retrying"
        return bool(self._unconfirmed) and not (self._is_overtaken(call) or is_repeated)

    async def confirm_children(self) -> None:
        """A result is an action on the failures of children that the handler has caught."""
        steps = self.log.steps
        if any(steps.get(name, {}).get("kind") == "child" for name in self._unconfirmed):
            await self.request("confirm", self._confirmation())

    def _confirmation(self) -> Json:
        names = [name for name in self._unconfirmed if name in self.log.steps]
        return {"names": names} if names else {}

    async def _begin(self, calls: list[Call]) -> None:
        if self._refuses_timeout(calls):
            return
        if any(map(self._needs_confirmation, calls)):
            is_ending = self.log.ending is not None
            await self._send("confirm", self._confirmation())
            self._unconfirmed, self._is_ending_confirmed = [], is_ending
            return self.changed()
        count = len(self.log.steps) + sum(c.is_busy and c.step is None for c in self._calls)
        for call in calls:
            count += call.step is None
            if call.step is None and count > _STEPS_MAX + call.is_cleanup * _CLEANUP_STEPS_MAX:
                # The server would reject the step only after its work.
                rule = f"a task has at most {_STEPS_MAX} steps; use step.loop or child tasks"
                self._reject(call, self.fail(f"the step {call.name!r} cannot be stored: {rule}"))
                continue
            if call.kind == "loop" and call.item and self.was_refused and not call.is_cleanup:
                # A checkpoint would drop a refused step, and a replay would then complete the task.
                self._skip_checkpoint(call, call.item)
                continue
            if self._must_end(call):
                self._end_abandoned(call)
                continue
            call.is_busy, call.busy_since = True, time.monotonic()
            call.has_turn |= call.is_compensation and call.kind == "run"
            if self._is_refused(call) and self.was_refused:
                self._report_refusal(
                    f"the step {call.name!r} does not run, because its task is ending; "
                    "if it is a compensation, it belongs in step.cleanup"
                )
            if call.item is not None or self._is_refused(call):
                self._store(call, call.item or _refusal_of(call))
            elif self._needs_announcement(call):
                call.is_announced = True
                self._store(call, _ANNOUNCEMENT if self.log.ending is None else _REPETITION)
            else:
                call.is_announced = False
                attempt = StepAttempt(call, self.state, call.time_limit or self.link.time_limit)
                self._attempts[call] = attempt
                if self._is_overtaken(call):
                    self._abort_at = time.monotonic() + _REPEAT_SECONDS
                self._limit_time()
                self._resolve(call, attempt)
        self.changed()

    def _needs_announcement(self, call: Call) -> bool:
        """A cleanup step is stored first, because a replay must not skip it. So is work that a
        replay may reach later: it follows other work, begins beside another step or a
        compensation, or is repeated in spite of a cancel."""
        if call.step is not None:
            return False
        if self.log.ending is not None:
            return not call.is_cleanup
        is_parallel = self._has_compensations or len(self._calls) > 1
        return call.is_cleanup or is_parallel or call.lead_ms > _ANNOUNCED_LEAD_MS

    def _refuses_timeout(self, calls: list[Call]) -> bool:
        """Its timer would not survive a suspension, and a replay would not know that it fired."""
        waiters = {one for call in calls for one in call.waiters}
        if self.violation is not None or not self.branches.have_timeout(waiters):
            return False
        call = next(one for one in calls if self.branches.have_timeout(one.waiters))
        self.fail(
            f"the step {call.name!r} is awaited with a timeout of asyncio, which is not durable; "
            "pass `timeout` to step.wait_for or step.invoke, or `time_limit_seconds` to step.run"
        )
        return True

    def _store(self, call: Call, item: Item, *, is_final: bool = False) -> None:
        """`is_final` confirms a failure in the same request, so that no retry can reopen it."""

        async def store() -> None:
            try:
                async with self._loading:
                    pass
                if call.error is None:
                    sent = self._send(item.operation, _fields_of(call, item))
                    if is_final:
                        confirmed = self._send("confirm", {"names": [call.name]})
                        response, _ = await asyncio.gather(sent, confirmed)
                    else:
                        response = await sent
                    step = response.get("step") or item.step or {}
                    self._on_stored(call, step)
                    # Another call may have finished first, unknown to this execution.
                    has_rivals = self._changes > 1 or any(one.is_waiting for one in self._calls)
                    self._is_stale |= has_finished(step) and has_rivals
            except _Unsent:
                if self._departure is None and self.violation is not None:
                    self._reject(call, self.fail(""))
            except FailTask as error:
                self._reject(call, error)
            finally:
                call.is_busy = False
                self._changes -= 1
                self.changed()

        self._changes += 1
        self._spawn(store())

    def _skip_checkpoint(self, call: Call, item: Item) -> None:
        if call.must_be_stored:
            self._reject(call, Withdrawn())
        else:
            self._on_stored(call, item.step or {})

    def _on_stored(self, call: Call, step: Json) -> None:
        if call.rounds is not None:
            # After a refusal the server keeps the round's steps.
            is_dropped = call.is_cleanup or not self.was_refused
            self._end_round(call.name, call.rounds, is_dropped)
            if is_dropped:
                self.log.drop(round_prefix(call.name, call.rounds - 1))
        self.log.merge({**step, "cleanup": True} if call.is_cleanup else step)
        self._learn(call)
        call.is_new = True
        if step["state"] == "retrying" and call.failure is not None:
            self._failed = call

    def _end_round(self, loop: str, rounds: int, is_dropped: bool) -> None:
        prefix = round_prefix(loop, rounds - 1)
        for call in [one for one in self._calls if one.name.startswith(prefix)]:
            # If the round's steps stay, a replay would repeat a cleanup step without an outcome.
            if is_dropped or not (call.is_busy and call.is_cleanup):
                self._reject(call, ended_round(call.name))
        kept = {name: one for name, one in self.rounds.items() if not name.startswith(prefix)}
        self.rounds = kept | {loop: rounds}

    async def _deliver(self, call: Call) -> None:
        step = call.step or {}
        if step.get("omitted"):
            try:
                self.log.merge({**await self.link.read(call.name), "omitted": False})
            except QuorumQError as error:
                self._on_error(error, {})
            self._learn(call)
        elif is_untaken(step):
            await self._take_signal(call, step)
        elif self._is_fatal(call, step):
            return await self._fail_with(step["error"], step["name"])
        else:
            # Without the key, the attempt fails here. The handler would take it for an outcome.
            data_of(step, "result")
            del self._calls[call]
            if self.was_refused and (not call.is_cleanup or any(c.is_cleanup for c in self._calls)):
                self._ends_in_branches = True
            is_branch = self._is_unwinding or self._ends_in_branches
            if is_branch and call.is_cleanup and step["state"] == "failed":
                self.branch_failures[call.name] = step
            self._compensates = "failure" if step["state"] in ("failed", "canceled") else None
            if call.is_compensation:
                self._compensates = "turn" if call.passes_turn else "failure"
            if step.get("provisional"):
                self._unconfirmed.append(call.name)
            if step["state"] != "running":
                self.last_delivered = call.name
            self._received_order = max(self._received_order, call.order)
            self.state.output.part = f"after:{call.name}"
            self._is_collecting = call.kind == "child"
            self._delivered_at = time.monotonic()
            self._resolve(call, step)
        self.changed()

    def _is_fatal(self, call: Call, step: Json) -> bool:
        """A step whose value cannot be stored has taken effect, so an `except` would undo the
        order that it has shipped. A compensation that has begun must finish, though."""
        text = step.get("error", "") if call.kind == "run" and step["state"] == "failed" else ""
        return _is_unstorable(text) and not self._is_compensating(call)

    def _is_compensating(self, excepted: Call | None = None) -> bool:
        compensates = any(one is not excepted and one.is_compensation for one in self._calls)
        return self.log.ending is not None or self.is_probed or compensates

    async def _fail_with(self, error: str, name: str | None = None) -> None:
        """Fails the task without its handler, once no step is running."""
        if not (self._attempts or self._changes):
            await self._send("finish", {"name": name, "outcome": "failed" if name else "threw"})
            self._leave(failure(FailTask(error)))
        elif not self._holds_for(_DRAIN_SECONDS):
            self._abort_work(includes_handler=False)

    async def _take_signal(self, call: Call, step: Json) -> None:
        """Consumes a wait's signal, or discards an invalid one. Another wait may be first."""
        flaw, number = None, step["signalNumber"]
        try:
            if call.check is not None:
                call.check(step)
        except ValueError as error:
            flaw = f"the step {call.name!r} has skipped a signal: invalid {error}"
        fields = {"name": call.name, "signalNumber": number, "discard": flaw is not None}
        taken = (await self._send("take", fields))["step"]
        if flaw is not None:
            self._warn(flaw)
        is_same = flaw is None and taken.get("signalNumber") == number
        if is_same and taken.get("omitted"):
            taken = {**taken, "result": step.get("result"), "omitted": False}
        self.log.merge(taken)
        self._learn(call)
        # The views of other waits for this signal have changed.
        if not is_same or any(one is not call and one.kind == "signal" for one in self._calls):
            self._is_stale = True

    def _waits_for_call_before(self, order: float) -> bool:
        """Whether the handler may be about to call a stored step that began before this order.

        Code that no longer has that step costs a bounded wait.
        """
        while (step := self.log.first_uncalled()) and step["sequence"] <= order:
            is_idle = self.branches.is_async and self._are_idle()
            if not is_idle and self._holds_for(_LEAD_SECONDS + 4 * step["leadMs"] / 1000):
                return True
            if self.log.would_overtake(step, order) and self._waits_for_rival(step):
                return True
            self.log.skip_uncalled()
        return False

    def _waits_for_rival(self, step: Json) -> bool:
        """An outcome that overtakes an earlier one can change a race's winner, so this is long."""
        # Failures race to end a `gather`.
        if not (self.branches.are_racing or step["state"] == "failed") or self._are_idle():
            return False
        if self._holds_for(_EXCLUSIVE_SECONDS):
            self._limit_time(_INSPECTION_SECONDS)
            return True
        self._overtaken = step["name"]
        return False

    def _holds_for(self, seconds: float) -> bool:
        """Whether less than this has passed since the last delivery."""
        left = self._delivered_at + seconds - time.monotonic()
        if left > 0:
            self._wake_in(min(left, _INSPECTION_SECONDS))
            if self.is_probed or self.log.ending is not None:
                self._limit_time(left)
        return left > 0

    # Giving up the task.

    async def _rest(self) -> None:
        """Nothing can begin or be delivered. Gives up the task, unless the handler is working."""
        if self._phase in ("probing", "ended") or self._changes > 0 or self._attempts:
            return
        waiting = [call for call in self._calls if call.is_waiting and self._is_wanted(call)]
        due = (call for call in self._calls if call.is_due and not self._is_held(call))
        if any(call.is_awaited or call.has_handle for call in due):
            await self._rest_blocked()
        elif waiting and not self._refuses_timeout(waiting):
            await self._suspend(waiting)

    async def _hand_back(self) -> None:
        if self.is_at_rest:
            await self._send("finish", YIELDED)
        self._leave(ABANDON)

    async def _rest_blocked(self) -> None:
        if self.link.is_stopping:
            await self._hand_back()
            return
        # Another branch may be slower than before.
        seconds = max(self.log.grace_seconds, 0 if self._are_idle() else _EXCLUSIVE_SECONDS)
        if not (self._waits_for_call_before(math.inf) or self._holds_for(seconds)):
            await self._refuse_path(self.log.pinned or "")

    async def _refuse_path(self, pinned: str) -> None:
        """The handler gets the error so that it can finish a compensation.

        If the task has gone on after its cleanup, the code may only have changed, and an `except`
        must not undo work that a retry can continue.
        """
        log = self.log
        may_continue = log.ending is None and not self._open_fields.get("failureHook")
        if may_continue and log.steps.get(pinned, {}).get("cleanup") and log.is_behind_work:
            await self._send("finish", {"outcome": "threw"})
            self._leave(failure(self._fail_for_skipping(pinned)))
        else:
            self._fail_for_skipping(pinned)

    async def _suspend(self, calls: list[Call]) -> None:
        is_idle = self._are_idle()
        is_certain = is_idle and self.branches.is_async
        if not is_idle and self.link.is_stopping:
            return await self._hand_back()
        quiet = self.branches.quiet_seconds if is_idle else _WORK_SECONDS
        if not is_certain and (
            self._waits_for_call_before(math.inf)
            or self._holds_for(max(quiet, self.log.grace_seconds))
        ):
            return None
        children = sum(call.kind == "child" for call in calls)
        fields: dict[str, Any] = {
            "names": [call.name for call in calls],
            "tentative": not is_certain,
            "coalesce": self._is_collecting and children >= _COALESCED_CHILDREN,
        }
        if self._failed is not None and self._failed in calls:
            fields["name"] = self._failed.name
        if is_idle:
            self._expects_late_calls = not is_certain
            self._leave(Settlement("suspend", fields))
        else:
            self._parked = self._waiters()
            self.link.park(Settlement("suspend", fields))
            self.changed()

    def _advance_parked(self) -> None:
        waiters, seconds = self._waiters(), time.monotonic() - self._delivered_at
        has_continued = waiters != self._parked or self.violation is not None
        if has_continued or self.branches.have_timeout(waiters):
            self._resume()
        elif self._are_idle():
            pass
        elif seconds < self.log.grace_seconds + _PARKED_SECONDS:
            return self._wake_in(max(_INSPECTION_SECONDS, seconds / 10))
        else:
            warn_of_parked(self.link.task.queue)
        self.unpark()

    def _resume(self) -> None:
        self.link.resume(2 * (time.monotonic() - self._delivered_at) + _GRACE_SECONDS)

    def _depart(self, settlement: Settlement) -> None:
        self._departure = self._departure or settlement
        self.changed()

    def _leave(self, settlement: Settlement) -> None:
        self.link.leave(settlement)
        self._unwind()

    def _unwind(self) -> None:
        self.branches.unwind(self._waiters())
        self.close(TaskSuspended)

    # Requests, time and the ending.

    async def _send(self, operation: str, fields: Json) -> Json:
        try:
            response = await self.link.send(operation, fields)
        except QuorumQError as error:
            if error.code in _REJECTING and "result" in fields:
                return await self._send("fail", _failure_of_rejected(operation, fields, error))
            self._on_error(error, fields)
            raise _Unsent from error
        if response.get("isEnding") and self.log.ending is None:
            self._is_stale = True
        return response

    def _on_error(self, error: QuorumQError, fields: Json) -> None:
        if error.code in _REJECTING:
            # Another attempt would repeat the work, and be rejected in the same way.
            subject = f"the step {fields['name']!r}" if "name" in fields else "a step"
            self.fail(f"{subject} cannot be stored: {error.message}")
        elif error.code in ("precondition_failed", "lease_lost"):
            self._depart(ABANDON)
        elif error.code in _PASSING:
            reason = f"postponed until the server accepts a step: {error.message}"
            logger.warning("task %s is %s", self.link.task.id, reason)
            self._depart(failure(PostponeTask(reason, delay_seconds=_POSTPONE_SECONDS)))
        else:
            self._depart(failure(error))

    async def _load(self) -> None:
        log = self.log
        is_first, was_ending = log.generation is None, log.ending is not None
        async with self._loading:
            item = ("open", self._open_fields) if is_first else ("load", {"after": log.cursor})
            if self._is_first_step_unreported:
                item = ("open", {**self._open_fields, "hasSteps": True})
                self._is_first_step_unreported = False
            response = await self._send(*item)
        if not is_first and response["generation"] != log.generation:
            return self._depart(ABANDON)
        log.load(response)
        self._is_stale, self._loaded_at = self._is_first_step_unreported, time.monotonic()
        for call in [one for one in self._calls if not one.is_busy]:
            self._learn(call)
        has_steps = log.used or log.has_work or "hasSteps" in (log.ending or {})
        if log.interrupted_before and has_steps and not was_ending:
            # An interrupted step that was aborted at once could not report what it has done before.
            self._abort_at = time.monotonic() + _REPEAT_SECONDS
        elif log.ending is not None and not was_ending:
            self._abort_work(includes_handler=not is_first)
        self.changed()

    def _abort_work(self, *, includes_handler: bool) -> None:
        self._abort_at = math.inf
        for call, attempt in self._attempts.items():
            if not call.is_cleanup and attempt.signal.reason is None:
                attempt.signal.abort("canceled")
                # A compensation waits for its end, however long it has run.
                call.busy_since = time.monotonic()
        # An earlier abort could keep a replay from reaching the steps that it must undo.
        if includes_handler and self.log.is_replayed and self._phase == "open":
            self._announce_ending()

    def _watch_steps(self) -> None:
        """Notices a cancel, and the end of a wait while the task is not suspended."""
        times = (call.poll_at(_POLL_SECONDS) for call in self._calls if call.is_waiting)
        due_at = min(self._loaded_at + _CANCEL_POLL_SECONDS, min(times, default=math.inf))
        left = max(due_at, self._loaded_at + _POLL_SECONDS_MIN) - time.monotonic()
        if left > 0:
            self._wake_in(left)
        else:
            self._is_stale = True

    def _watch_attempts(self) -> None:
        for call, attempt in list(self._attempts.items()):
            if (left := attempt.ends_at + _OVERRUN_SECONDS - time.monotonic()) > 0:
                self._wake_in(left)
                continue
            # The function cannot be ended, so another execution must continue the task.
            self.end_attempt(attempt, attempt.item(attempt.timeout_error()))
            fields = {"names": [call.name], "name": call.name}
            self._depart(Settlement("suspend", fields))

    def _limit_time(self, wait: float = 0) -> None:
        """The handler's limit applies between steps, and ends a step that blocks the event loop.

        `wait` is the length in seconds of a wait of the execution itself, which does not count.
        """
        if self.link.time_limit is not None and self._phase != "ended":
            ends_at = max((one.ends_at for one in self._attempts.values()), default=None)
            left = ends_at and ends_at - time.monotonic() + 2 * _OVERRUN_SECONDS
            self.link.restart_time_limit(left or self.link.time_limit + wait)

    def _has_replayed_work(self) -> bool:
        """Whether the handler has reached the point at which the ending has interrupted it."""
        steps = self.log.steps.values()
        work = {
            one["name"] for one in steps if not one.get("cleanup") and one["state"] != "canceled"
        }
        is_received = all(call.name not in work for call in self._calls)
        return bool(work) and work <= self.log.used and is_received

    def _reason_of_ending(self) -> QuorumQError:
        ending = self.log.ending or {"state": "canceled"}
        is_canceled = ending["state"] == "canceled"
        text = "was canceled" if is_canceled else f"has failed: {ending.get('error', '')}"
        return with_origin(QuorumQError("canceled", f"the task {text}"), Origin())

    def _announce_ending(self) -> None:
        """A handler with steps gets an Exception, for its compensation. Any other is aborted."""
        if not self.has_seen_ending:
            self.has_seen_ending = True
            self.state.signal.abort("canceled", self.refusal if self.log.used else None)


def _fields_of(call: Call, item: Item) -> Json:
    if item.operation == "cancel":
        return {"name": call.name}
    lead = {} if call.rounds else {"leadMs": call.lead_ms}
    return {"name": call.name, "cleanup": call.is_cleanup, **lead, **item.fields}


def unstorable(name: str, reason: str) -> FailTask:
    """It is final, because another attempt would repeat the work and end in the same way."""
    return FailTask(f"the step {name!r} {_UNSTORABLE}: {reason}")


def _is_unstorable(error: str) -> bool:
    return error.startswith("the step ") and _UNSTORABLE in error


def _failure_of_rejected(operation: str, fields: Json, rejection: QuorumQError) -> Json:
    """Returns the `fail` that replaces a `save`. Raises the error of a `checkpoint`."""
    path = "result" if operation == "save" else "state"
    error = unstorable(fields["name"], re.sub(r"items\[\d+\]\.result", path, rejection.message))
    if operation != "save":
        raise error
    kept = {name: value for name, value in fields.items() if name != "result"}
    return {**kept, **fields_of_failed_step(error)}


def _refusal_of(call: Call) -> Item:
    return Item("fail", {"attempt": (call.step or {}).get("attempts", 0) + 1})


def ended_round(name: str) -> BaseException:
    """What a branch gets that has outlasted its round. Its steps never run."""
    return asyncio.CancelledError(f"the step {name!r} belongs to a round that has ended")


@cache
def warn_of_parked(queue: str) -> None:
    logger.warning(
        "the handler of a suspended task in %s is unwound, although a branch may still be working "
        "outside steps. Its later steps run only when the task resumes: "
        "move the work into step.run",
        queue,
    )
