"""The stored steps of one execution. Everything here runs on the worker's event loop.

Outcomes are delivered to the handler one at a time, in the order in which their steps finished, so
that a race between steps has the same winner in every execution. A wait's signal is provisional
until it is confirmed, just before its delivery, so a new wait can take over that of a renamed one.
"""

import asyncio
import logging
import math
import time
from collections.abc import Awaitable, Callable, Coroutine
from contextlib import suppress
from typing import Any, NoReturn, Protocol

from ._calls import step_path, with_history
from ._errors import FailTask, PostponeTask, QuorumQError
from ._records import Json, Task
from ._step_batcher import StepBatcher
from ._transport import Request

# How long a handler must do nothing but wait for steps before its task is suspended. Another
# thread or asyncio task may be between two steps.
_QUIET_SECONDS = 0.05
# How often waits are read again while other steps keep the task running.
_RELOAD_SECONDS = 1
# How long a task is postponed if its child exceeds a quota, and if the cluster lacks steps.
_QUOTA_SECONDS = 5
_UPGRADE_SECONDS = 15
_STEPS_MAX = 1000

logger = logging.getLogger("quorumq.worker")


class StepLease(Protocol):
    """What steps need from the lease of their task."""

    def seconds_left(self) -> float: ...

    async def lost(self) -> None:
        """Aborts the handler, because the server has rejected the lease."""

    def limit_handler(self) -> None:
        """Gives the handler little time to end, because its outcome no longer matters."""

    def suspend(self, names: list[str]) -> None: ...

    async def yield_to_handler(self) -> None:
        """Returns when an async handler has had the opportunity to react to an outcome."""


class StepLog:
    def __init__(self, task: Task, batcher: StepBatcher, lease: StepLease) -> None:
        self.active: set[str] = set()
        """The names of the step calls in progress. Only the handler changes it."""
        self.violation: FailTask | None = None
        """Fails the task, whatever the handler does."""
        self.postponement: PostponeTask | None = None
        """Replaces the suspension, because the server cannot accept a step yet."""
        self.caught: dict[str, tuple[Json, asyncio.Task[Any] | None]] = {}
        """The exceptions of steps with their callers, to be stored at a suspension."""
        self.completers: dict[str, Callable[[Json], Awaitable[Json]]] = {}
        """By name: what else must be read before a step is delivered."""
        self._task = task
        self._batcher = batcher
        self._lease = lease
        self.loop = asyncio.get_running_loop()
        self._names: set[str] = set()
        self._stored: dict[str, Json] = {}
        self._loading: asyncio.Task[None] | None = None
        self._waiting: dict[str, asyncio.Future[Json]] = {}
        self._ranks: dict[str, int] = {}
        # The first steps in the order of finishing, which cannot change and are not loaded again.
        self._final: set[str] = set()
        self._finished: dict[str, tuple[Json, asyncio.Future[Json]]] = {}
        self._active_at = 0.0
        self._jobs: set[asyncio.Task[Any]] = set()
        self.is_delivering = False
        self._is_watching = False
        self._closed_with: Callable[[], BaseException] | None = None

    def close(self, error: Callable[[], BaseException]) -> None:
        """Makes the calls in progress, and all later ones, raise `error()`."""
        self._closed_with = self._closed_with or error
        for job in self._jobs:
            job.cancel()

    async def call(self, operation: Callable[[], Coroutine[Any, Any, Any]]) -> Any:
        """Runs an operation for the handler, unless the log is closed before it ends."""
        if self._closed_with is None:
            self._active_at = time.monotonic()
            job = self._spawn(operation())
            # A request continues if the handler stops waiting for it.
            await asyncio.wait([job])
            self._active_at = time.monotonic()
            if self._closed_with is None:
                return job.result()
        raise self._closed_with()

    def violate(self, text: str) -> NoReturn:
        error = self.violation = self.violation or FailTask(text)
        self.close(lambda: FailTask(str(error)))
        self._lease.limit_handler()
        raise error

    async def begin(self, name: str, kind: str) -> Json | None:
        """Reserves the name for this execution, and returns the stored step."""
        if name in self._names:
            self.violate(
                f"the step name {name!r} is used twice in one execution; "
                "give each step its own name, for example with the index of a loop"
            )
        self._names.add(name)
        if self._loading is None or (self._loading.done() and self._loading.exception()):
            self._loading = self._spawn(self._load())
        try:
            await asyncio.shield(self._loading)
        except QuorumQError as error:
            await self._block(name, error)
        step = self._stored.get(name)
        if step is None and len(self._names | self._stored.keys()) > _STEPS_MAX:
            self.violate(
                f"the step {name!r} cannot be stored: a task has at most {_STEPS_MAX} steps; "
                "use a variable or child tasks"
            )
        if step is not None and step["kind"] != kind:
            self.violate(f"the step {name!r} is stored with the kind {step['kind']}, not {kind}")
        return step

    async def replay(self, name: str, kind: str) -> Json | None:
        """Returns the outcome of a `run` or `variable` step, or None if none is stored."""
        step = await self.begin(name, kind)
        return step and await self._in_order(step)

    async def save(self, name: str, outcome: Json) -> Json | None:
        """Stores an outcome. Returns the step if another outcome was stored first."""
        step = (await self.send("save", {"name": name, **outcome})).get("step")
        if self._has_waits() or self.is_delivering:
            # A wait that ended before this step must be delivered before it.
            with suppress(QuorumQError):
                await self._load()
            if name in self._stored:
                await self._in_order({**self._stored[name], "omitted": False})
        return step and await self._whole(step)

    async def await_turn(self, name: str) -> None:
        """Keeps an exception that is not stored from overtaking the steps that have finished."""
        await self._in_order({"name": name})

    async def wait(self, name: str, kind: str, operation: str, fields: Json) -> Json:
        """Begins a wait unless it exists, and returns its step when it has ended."""
        step = await self.begin(name, kind)
        if step is None:
            if kind == "signal" and (abandoned := self._abandoned_waits(fields["signal"])):
                fields = {**fields, "replaces": abandoned}
            try:
                step = (await self.send(operation, {"name": name, **fields}))["step"]
            except QuorumQError as error:
                return await self._block(name, error)
            self._stored.setdefault(name, step)
        return await (self._pend(name) if step["state"] == "waiting" else self._in_order(step))

    def _abandoned_waits(self, signal: str) -> list[str]:
        """Returns the waits for a signal that the handler has not called, or has canceled."""
        names = self._stored.keys() - self._final - self.active.copy()
        return sorted(name for name in names if self._stored[name].get("signal") == signal)

    async def _block(self, name: str, error: QuorumQError) -> Json:
        """Holds a call that the server will accept later, like a wait that never ends."""
        if error.code == "upgrading":
            subject, seconds = "the cluster is upgraded", _UPGRADE_SECONDS
        elif error.code == "rate_limited":
            subject, seconds = "the quota allows its child", _QUOTA_SECONDS
        else:
            raise error
        if self.postponement is None:
            reason = f"postponed until {subject}: {error.message}"
            logger.warning("task %s is %s", self._task.id, reason)
            self.postponement = PostponeTask(reason, delay_seconds=seconds)
        return await self._pend(name)

    def _pend(self, name: str, ended: asyncio.Future[Json] | None = None) -> asyncio.Future[Json]:
        ended = ended or self.loop.create_future()
        self._waiting[name] = ended
        self._active_at = time.monotonic()
        if not self._is_watching:
            self._is_watching = True
            self._spawn(self._watch())
        return ended

    async def child(self, summary: Task) -> Task:
        """Returns the record of a child, or `summary` if it is gone or has another outcome."""
        child = await with_history(self._batcher.transport, summary)
        return child if child.failure_reason == summary.failure_reason else summary

    async def send(self, operation: str, fields: Json) -> Json:
        holder = {"taskId": self._task.id, "leaseToken": self._task.raw["leaseToken"]}
        try:
            item = {"op": operation, **holder, **fields}
            return await self._batcher.send(item, self._lease.seconds_left)
        except QuorumQError as error:
            if error.code in ("lease_lost", "not_found") and operation != "suspend":
                await self._lease.lost()
            elif error.code in ("invalid_argument", "payload_too_large") and "name" in fields:
                # Another attempt would repeat the work and fail in the same way.
                self.violate(f"the step {fields['name']!r} cannot be stored: {error}")
            raise

    def _spawn(self, coroutine: Coroutine[Any, Any, Any]) -> asyncio.Task[Any]:
        def finish(job: asyncio.Task[Any]) -> None:
            self._jobs.discard(job)
            if not job.cancelled():
                job.exception()  # Nobody may be waiting for it.

        job = asyncio.create_task(coroutine)
        self._jobs.add(job)
        job.add_done_callback(finish)
        return job

    async def _load(self) -> None:
        """Loads the waiting steps, and those that have finished since the last load."""
        skip = len(self._final)
        steps = (await self.send("load", {"skip": skip} if skip else {}))["steps"]
        # The server lists steps in the order in which they finished.
        is_final = True
        for rank, step in enumerate(steps, skip):
            name, is_waiting = step["name"], step["state"] == "waiting"
            is_final = is_final and not is_waiting and not step.get("provisional")
            # The response to a concurrent load may have been newer.
            if name in self._final or (is_waiting and name in self._ranks):
                continue
            self._stored[name] = step
            if not is_waiting:
                self._ranks[name] = rank
            if is_final:
                self._final.add(name)
        for name in self._waiting.keys() & self._ranks.keys():
            self._enqueue(self._stored[name], self._waiting.pop(name))

    async def _whole(self, step: Json) -> Json:
        if not step.get("omitted"):
            return step
        request = Request("GET", step_path(self._task.id, step["name"]))
        whole: Json = await self._batcher.transport.request(request, self._lease.seconds_left())
        return whole

    def _in_order(self, step: Json) -> asyncio.Future[Json]:
        future = self.loop.create_future()
        self._enqueue(step, future)
        return future

    def _enqueue(self, step: Json, future: asyncio.Future[Json]) -> None:
        self._finished[step["name"]] = step, future
        if not self.is_delivering:
            self.is_delivering = True
            self._spawn(self._deliver())

    async def _deliver(self) -> None:
        await self._lease.yield_to_handler()
        while self._finished:
            first = min(self._finished, key=lambda name: self._ranks.get(name, math.inf))
            step, future = self._finished.pop(first)
            try:
                await self._deliver_one(step, future)
            except QuorumQError as error:
                future.set_exception(error)
            await self._lease.yield_to_handler()
        self.is_delivering = False

    async def _deliver_one(self, step: Json, future: asyncio.Future[Json]) -> None:
        name = step["name"]
        if step.get("provisional"):
            if name not in self.active:
                return  # A canceled wait leaves its signal to a later one.
            response = await self.send("wait", {"name": name, "confirm": True})
            step = self._stored[name] = response["step"]
            if step["state"] == "waiting":  # Another wait has taken over the signal.
                self._ranks.pop(name, None)
                self._pend(name, future)
                return
        step = await self._whole(step)
        complete = self.completers.pop(name, None)
        future.set_result(await complete(step) if complete else step)

    async def _store_caught(self) -> None:
        """If this fails, the steps run again in the next execution."""
        for name, (fields, caller) in self.caught.copy().items():
            # asyncio has no public way to ask whether a task's exception was never retrieved.
            if getattr(caller, "_log_traceback", False):
                continue
            del self.caught[name]
            with suppress(QuorumQError):
                await self.send("save", {"name": name, **fields})

    def _has_waits(self) -> bool:
        """A wait that the handler has canceled, like the loser of a race, does not count."""
        return not self.active.copy().isdisjoint(self._waiting)

    def _only_waits(self) -> list[str]:
        """Returns the pending waits, if the handler has been doing nothing else."""
        active = self.active.copy()
        is_quiet = time.monotonic() - self._active_at >= _QUIET_SECONDS
        return sorted(active) if is_quiet and active <= self._waiting.keys() else []

    async def _watch(self) -> None:
        """Suspends the task when the handler only waits, and until then notices waits that end."""
        loaded_at = time.monotonic()
        while True:
            await asyncio.sleep(_QUIET_SECONDS / 2)
            if self._only_waits():
                await self._store_caught()
                await self._lease.yield_to_handler()
                if names := self._only_waits():
                    return self._lease.suspend(names)
            elif not self._has_waits():
                self._is_watching = False
                return
            elif time.monotonic() - loaded_at >= _RELOAD_SECONDS:
                with suppress(QuorumQError):
                    await self._load()
                loaded_at = time.monotonic()
