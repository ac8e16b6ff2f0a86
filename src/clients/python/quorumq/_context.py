"""The second argument of a handler."""

import logging
import threading
from collections import deque
from collections.abc import Callable, Mapping
from contextvars import ContextVar
from datetime import datetime
from typing import TYPE_CHECKING, Any

from . import _kit
from ._errors import AbortReason, TaskAborted
from ._options import Duration, to_seconds
from ._output import OutputWriter
from ._records import Task

if TYPE_CHECKING:
    from ._step_execution import StepAttempt
    from ._steps import AsyncSteps, Steps

# The server's limits for one heartbeat.
_LOG_LINES = 1000
_LOG_LINE_CHARS = 1000
_PROGRESS_TEXT_CHARS = 200
_COST_MAX = 1_000_000_000


def printable(text: str) -> str:
    """Escapes lone surrogates, which UTF-8 cannot encode. File names can contain them."""
    return text.encode(errors="backslashreplace").decode()


class AbortSignal:
    """Tells a handler, or the function of a step, to stop."""

    def __init__(self) -> None:
        self.reason: AbortReason | None = None
        self.event = threading.Event()
        self.was_noticed = False
        self.on_abort: Callable[[], object] | None = None
        """Cancels a coroutine. It is not called for an abort that has its own error."""
        self._error: Callable[[], BaseException] | None = None

    def abort(self, reason: AbortReason, error: Callable[[], BaseException] | None = None) -> None:
        if self.reason is not None and self._error is None:
            return
        self._error, self.reason = error, reason
        self.event.set()
        if error is None and self.on_abort is not None:
            self.was_noticed = True
            self.on_abort()

    def notice(self) -> AbortReason | None:
        self.was_noticed |= self.reason is not None
        return self.reason

    def raise_if_aborted(self) -> None:
        if (reason := self.notice()) is not None:
            raise TaskAborted(reason) if self._error is None else self._error()


current_attempt: ContextVar[AttemptState] = ContextVar("quorumq_attempt")
"""Marks the asyncio tasks of a handler."""
current_step: ContextVar[StepAttempt | None] = ContextVar("quorumq_step", default=None)


class AttemptState:
    """What the thread of a handler and the thread of its worker share."""

    def __init__(self) -> None:
        self.abort_reason: AbortReason | None = None
        """Why the attempt is over. The signal is also aborted for a cleanup, which continues it."""
        self.signal = AbortSignal()
        self.cost: int | None = None
        self.steps: Callable[[], Any] | None = None
        self.progress: deque[tuple[float, str]] = deque(maxlen=1)
        self.lines: deque[str] = deque(maxlen=_LOG_LINES)
        self.output = OutputWriter()

    def renew_signal(self) -> None:
        """Gives a cleanup hook a signal that the cancel has not aborted."""
        self.signal = AbortSignal()
        if self.abort_reason is not None:
            self.signal.abort(self.abort_reason)

    def log(self, line: str) -> None:
        self.lines.append(printable(line)[:_LOG_LINE_CHARS])

    def take_report(self) -> dict[str, Any]:
        """Removes the unsent progress and log lines, and returns them as fields of a heartbeat."""
        report: dict[str, Any] = {}
        if self.progress:
            report["progress"], report["progressText"] = self.progress.pop()
        if self.lines:
            report["log"] = [self.lines.popleft() for _ in range(len(self.lines))]
        return report


class Context:
    """One attempt of a task. Its methods work on any thread. Only `sleep` and steps block."""

    def __init__(self, task: Task, state: AttemptState | None = None) -> None:
        self._state = state or AttemptState()
        self.task = task
        self.attempt = task.attempts
        """The number of this attempt, starting at 1."""
        self.results: Mapping[str, Any] = {}
        """The results of the tasks in the definition's `after`, by name and with their types."""
        self.logger = logging.LoggerAdapter(
            logging.getLogger("quorumq.task"),
            {"task_id": task.id, "queue": task.queue, "attempt": task.attempts},
        )
        """The logger `quorumq.task`, with `task_id`, `queue` and `attempt` in each record."""

    @property
    def step(self) -> Steps:
        """Durable steps, sleeps, signals and child tasks. See AsyncContext for async handlers."""
        if self._state.steps is None:
            raise RuntimeError("steps are available only in a handler that a worker runs")
        steps: Steps = self._state.steps()
        return steps

    @property
    def _signal(self) -> AbortSignal:
        step = current_step.get()
        is_in_step = step is not None and step.state is self._state
        return step.signal if step and is_in_step else self._state.signal

    @property
    def abort_reason(self) -> AbortReason | None:
        """Why the handler, or the step in which this is read, should stop. Otherwise None."""
        return self._signal.notice()

    def now(self) -> datetime:
        """Returns the time in UTC. In a test, it is that of the test server."""
        return _kit.now()

    def raise_if_aborted(self) -> None:
        """Raises TaskAborted if it should stop. Between steps, a cancel raises like a step."""
        self._signal.raise_if_aborted()

    def sleep(self, seconds: Duration) -> None:
        """Blocks like `time.sleep`, but ends like `raise_if_aborted` as soon as it should stop."""
        self._signal.event.wait(to_seconds("seconds", seconds))
        self.raise_if_aborted()

    def progress(self, fraction: float, text: str = "") -> None:
        """Reports the completed fraction, 0..1. The latest report is sent about once a second."""
        if not 0 <= fraction <= 1:
            raise ValueError(f"fraction: must be 0 to 1, not {fraction!r}")
        self._state.progress.append((float(fraction), printable(text)[:_PROGRESS_TEXT_CHARS]))

    def log(self, line: object) -> None:
        """Appends up to 1,000 characters to the task's log on the server."""
        self._state.log(str(line))

    def output(self, text: str) -> None:
        """Appends to the task's output. Raises FailTask if that exceeds 1 MiB.

        Text that an earlier attempt has written is not repeated, and is replaced if it differs.
        """
        if not isinstance(text, str):
            raise TypeError(f"text: must be a str, not {type(text).__name__}")
        step, output = current_step.get(), self._state.output
        if step is None or step.state is not self._state:
            part = output.part
        elif step.is_running:
            part = f"step:{step.call.name}"
        else:
            return  # A function that has outlived its attempt must not write into the next one.
        if text:
            output.write(part, printable(text))

    def set_cost(self, cost: int) -> None:
        """Sets the actual cost, 1..1,000,000,000, that rate limits charge for the finished task."""
        if type(cost) is not int or not 1 <= cost <= _COST_MAX:
            raise ValueError(f"cost: must be an integer from 1 to {_COST_MAX}, not {cost!r}")
        self._state.cost = cost


class AsyncContext(Context):
    """The context of an async handler, whose steps are coroutines."""

    if TYPE_CHECKING:

        @property
        def step(self) -> AsyncSteps: ...  # type: ignore[override]
