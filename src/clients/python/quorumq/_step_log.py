"""What an execution knows of its task's stored steps, and the calls that its handler has made."""

import asyncio
import math
import re
import threading
import time
from collections.abc import Callable
from dataclasses import dataclass, field
from datetime import datetime
from typing import Literal

from . import _kit
from ._records import Json

ABANDONED = "a cleanup has begun after the failure of a parallel branch"


def has_finished(step: Json) -> bool:
    """That includes a wait whose signal has not been taken yet."""
    return step["state"] not in ("waiting", "retrying", "running")


def is_untaken(step: Json) -> bool:
    """Whether a wait has a signal that another wait could still take."""
    return step["state"] == "completed" and bool(step.get("provisional"))


def is_work_step(step: Json) -> bool:
    """Unlike a wait or a checkpoint, such a step takes turns with compensations."""
    return step["kind"] in ("run", "child")


def round_prefix(loop: str, number: int) -> str:
    return f"{loop}/{number}/"


@dataclass(frozen=True)
class Item:
    """Begins a step, or stores the outcome of an attempt."""

    operation: str
    fields: Json
    step: Json | None = None
    """The step that it stores, unless the response has another."""


class Withdrawn(Exception):
    """See `Call.must_be_stored`."""


@dataclass(eq=False)
class Call:
    """A step that the handler has called and not received yet."""

    name: str
    kind: str
    is_cleanup: bool
    item: Item | None = None
    """None for a `run`, whose attempts produce the items."""
    options: Json = field(default_factory=dict)
    """For a `run`: how it is retried, as the fields of `fail`."""
    time_limit: float | None = None
    check: Callable[[Json], object] | None = None
    """For a wait: raises ValueError if the step's signal is invalid."""
    rounds: int | None = None
    """For a checkpoint: the number of rounds that it stores."""
    must_be_stored: bool = False
    """For a checkpoint: whether it raises `Withdrawn` where it would otherwise stay unstored."""
    has_handle: bool = False
    """Whether it lasts while nothing awaits it."""
    thread: int = field(default_factory=threading.get_ident)
    task: object = None
    """The asyncio task that has awaited it last."""
    branch: Literal["live", "left", "abandoned", "canceled"] = "live"
    """`left`: a failure has canceled its caller. `abandoned`: a cleanup step has been called beside
    it, so it must end without further work. `canceled`: its child has been told that."""
    lead_ms: int = 0
    after_order: float = 0
    """The highest order that the handler had received when it made the call."""
    step: Json | None = None
    is_busy: bool = False
    """Whether its function or its request is in progress."""
    busy_since: float = 0
    is_announced: bool = False
    """Whether this execution has stored it for an attempt that has not begun."""
    is_compensation: bool = False
    """Whether it is a cleanup step that follows a failure, or belongs to a loop that does."""
    has_turn: bool = False
    """Whether it precedes due work: its function has begun, or it was passed the turn."""
    is_new: bool = False
    """Whether this execution has stored it."""
    error: BaseException | None = None
    failure: BaseException | None = None
    """What the function has raised in its last attempt under this lease."""
    waiters: list[asyncio.Future[object]] = field(default_factory=list)
    _learned_at: float = 0
    _until: float = math.inf

    def learn(self, step: Json | None) -> None:
        if step is not self.step:
            self.step, self._learned_at = step, time.monotonic()
            # The timeout of a child only cancels it.
            until = step.get("until") if step and self.kind != "child" else None
            left = (
                (datetime.fromisoformat(until) - _kit.now()).total_seconds() if until else math.inf
            )
            self._until = self._learned_at + left

    def poll_at(self, interval: float) -> float:
        """When a waiting step may have changed, in monotonic seconds."""
        return min(self._learned_at + interval, self._until)

    @property
    def is_awaited(self) -> bool:
        return any(not one.done() for one in self.waiters)

    @property
    def is_due(self) -> bool:
        """Whether it must begin: it is not stored, or its next attempt is due."""
        if self.is_busy or self.step is None:
            return not self.is_busy
        if self.step["state"] == "running":
            return bool(self.step.get("rounds", 0) < (self.rounds or 0))
        return self.step["state"] == "retrying" and "until" not in self.step

    @property
    def is_waiting(self) -> bool:
        """Whether only time, a signal or a child can let it continue."""
        if self.is_busy or self.step is None:
            return False
        return self.step["state"] == "waiting" or (
            self.step["state"] == "retrying" and "until" in self.step
        )

    @property
    def has_outcome(self) -> bool:
        return not (self.is_busy or self.is_waiting or self.is_due)

    @property
    def holds_cleanup(self) -> bool:
        """Whether it is abandoned and has not ended.

        The handler's receipt of a failure keeps a retry from reopening it.
        """
        if self.branch not in ("abandoned", "canceled"):
            return False
        if self.is_busy:
            return self.kind == "child"
        return self.step is not None and (not self.has_outcome or self.is_awaited)

    @property
    def passes_turn(self) -> bool:
        """Whether the compensation that follows this one precedes due work.

        Work may have begun during any other call, and a replay must repeat that work first.
        """
        return self.kind == "run" or (self.kind == "loop" and self.has_turn and self.is_new)

    @property
    def order(self) -> float:
        """Its place among the outcomes. A checkpoint between two rounds does not wait."""
        step = self.step or {}
        return 0 if step.get("state") == "running" else float(step.get("order", math.inf))


class StepLog:
    def __init__(self) -> None:
        self.steps: dict[str, Json] = {}
        self.used: set[str] = set()
        """The names that the handler has called."""
        self.generation: str | None = None
        """None until the steps have been opened."""
        self.restarts: dict[str, int] = {}
        """The numbers in idempotency keys: by the name of a step, or "" for all others."""
        self.ending: Json | None = None
        self.grace_seconds = 0.0
        """How long after the last delivery the task may be suspended."""
        self.pinned: str | None = None
        """The step that the handler must call before any new one starts."""
        self.cursor = 0
        """The steps up to this order are final and known."""
        # The steps of earlier executions, from the last to finish.
        self._earlier: list[Json] = []
        # The cleanup steps that the handler may not have called yet, and that no retry has waived.
        self._cleanups: set[str] = set()
        self._last_order = 0.0
        self._opened_order = 0

    def load(self, response: Json) -> None:
        """Takes the response to the `open`, or to a `load` from the cursor."""
        steps = response["steps"]
        if self.generation is None:
            self.generation = response["generation"]
            self.restarts = response.get("restarts", {})
            self.grace_seconds = response.get("graceMs", 0) / 1000
            self.pinned = next((one["name"] for one in steps if one.get("pinned")), None)
            self._opened_order = max((one.get("order", 0) for one in steps), default=0)
            self._cleanups = {o["name"] for o in steps if "cleanup" in o and "waived" not in o}
            # A hook does not wait for the calls of a handler that is not replayed.
            is_replayed = not response.get("ending", {}).get("unwound")
            self._earlier = [o for o in steps if "leadMs" in o and (is_replayed or "cleanup" in o)]
            self._earlier.sort(key=lambda one: -one["sequence"])
        if self.ending is None and "ending" in response:
            self.pinned = None
        self.ending = response.get("ending", self.ending)
        self._last_order = max(self._last_order, self.interrupted_before)
        for step in steps:
            self.merge(step)
            if not is_untaken(step):
                self.cursor = max(self.cursor, step.get("order", 0))
        if self.pinned is not None and self._is_left_over(self.pinned):
            self.pinned = None

    def _is_left_over(self, name: str) -> bool:
        """Whether a step was stored just after its round's checkpoint. No replay calls it."""
        return name not in self.used and any(
            int(one[1]) < self.steps.get(name[: one.start()], {}).get("rounds", 0)
            for one in re.finditer(r"/([0-9]+)(?=/)", name)
        )

    def merge(self, step: Json) -> None:
        """An outcome whose order the server has not told follows all that are known."""
        if has_finished(step) and "order" not in step:
            step = {**step, "order": self._last_order + 2**-12}
        self._last_order = max(self._last_order, step.get("order", 0))
        self.steps[step["name"]] = step

    @property
    def interrupted_before(self) -> int:
        """If a worker may have failed during a step: the order of the cancel. Otherwise 0."""
        return int((self.ending or {}).get("interruptedBefore", 0))

    @property
    def is_replayed(self) -> bool:
        """The steps of a cleanup do not count, because they may be a hook's."""
        work = (name for name, one in self.steps.items() if not one.get("cleanup"))
        return all(name in self.used or self._is_left_over(name) for name in work)

    @property
    def has_progressed(self) -> bool:
        """Whether a step that was stored under this lease has renewed the task's attempts."""
        runs = (one for one in self.steps.values() if one["kind"] == "run")
        return any(o["state"] == "completed" and o["order"] > self._opened_order for o in runs)

    @property
    def has_work(self) -> bool:
        return any(not step.get("cleanup") for step in self.steps.values())

    @property
    def is_pin_unreached(self) -> bool:
        return self.pinned is not None and self.pinned not in self.used

    def _in_sequence(self) -> list[Json]:
        steps = (one for name, one in self.steps.items() if not self._is_left_over(name))
        return sorted(steps, key=lambda one: one.get("sequence", math.inf))

    def unreached_work(self) -> str | None:
        """Returns the last completed work, unless the handler has called it or what began next."""
        is_passed = True
        for step in reversed([one for one in self._in_sequence() if not one.get("cleanup")]):
            has_worked = step["kind"] in ("run", "child") and step["state"] == "completed"
            if has_worked or step["kind"] == "loop":
                return None if is_passed or step["name"] in self.used else str(step["name"])
            has_begun = step["state"] != "canceled" or step.get("sequence") != step["order"]
            is_passed = has_begun and step["name"] in self.used
        return None

    @property
    def is_behind_work(self) -> bool:
        """Whether the last stored step is not part of a cleanup, and has not been called."""
        last = self._in_sequence()[-1]
        return not last.get("cleanup") and last["name"] not in self.used

    def next_cleanup(self) -> str | None:
        """Returns the cleanup step that an earlier execution has begun at this point."""
        self._cleanups = self._cleanups - self.used
        if not self._cleanups:
            return None
        following = None
        for step in self._in_sequence():
            if step["name"] in self.used:
                following = None
            elif following is None and "waived" not in step:
                following = step["name"]
        return following if following in self._cleanups else None

    @property
    def uncalled_cleanup(self) -> int:
        """The `sequence` of the last cleanup work of an earlier execution that this one has not
        called; 0 = none."""
        names = self._cleanups - self.used
        steps = self._in_sequence() if names else []
        work = (one for one in steps if is_work_step(one) or one.get("rounds"))
        return max((one["sequence"] for one in work if one["name"] in names), default=0)

    def precedes_uncalled_work(self, call: Call) -> bool:
        """Whether a `run` or a loop has begun after an outcome, and is unfinished and uncalled."""
        if call.step is None or not call.has_outcome or is_untaken(call.step):
            return False
        work = (one for one in self.steps.values() if one["state"] in ("retrying", "running"))
        return any(o["name"] not in self.used and o.get("sequence", 0) > call.order for o in work)

    def is_last(self, call: Call) -> bool:
        """Whether a call is the replayed checkpoint of a compensation whose round has no step yet.

        The other outcomes precede it, because they may have led to work during a dropped round.
        """
        if not call.is_compensation or call.is_new or (call.step or {}).get("state") != "running":
            return False
        prefix = round_prefix(call.name, call.rounds or 0)
        return not any(name.startswith(prefix) for name in self.steps)

    def first_uncalled(self) -> Json | None:
        """Returns the first step that an earlier execution has called, and this one has not."""
        while self._earlier and self._earlier[-1]["name"] in self.used:
            self._earlier.pop()
        return self._earlier[-1] if self._earlier else None

    @property
    def has_uncalled_work(self) -> bool:
        """Whether a `run` or a child is unfinished, and has not been called."""
        work = (one for one in self._in_sequence() if is_work_step(one) and not one.get("cleanup"))
        return any(not has_finished(one) and one["name"] not in self.used for one in work)

    def would_overtake(self, step: Json, order: float) -> bool:
        """Whether the outcome with this order must follow that of a step."""
        if (self.ending or {}).get("unwound"):
            # The step may be one of a handler that is not replayed.
            return False
        is_earlier = has_finished(step) and step.get("order", order) < order < math.inf
        return is_earlier and not (is_untaken(step) or self._is_left_over(step["name"]))

    def skip_uncalled(self) -> None:
        """Stops waiting for that step, which the code no longer has."""
        self._earlier.pop()

    def drop(self, prefix: str) -> None:
        """Forgets the steps of a loop's round."""
        scope = prefix.rsplit("/", 2)[0] + "/"
        for name in [one for one in self.steps if one.startswith(scope)]:
            if name.startswith(prefix) or self._is_left_over(name):
                del self.steps[name]
        self.used = {name for name in self.used if not name.startswith(prefix)}
        self._earlier = [one for one in self._earlier if not one["name"].startswith(prefix)]
        if self.pinned is not None and self.pinned.startswith(prefix):
            self.pinned = None
