"""The second argument of a handler."""

import logging
import threading
from collections import deque
from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING, Any

from ._errors import AbortReason, error_of_abort
from ._options import Duration, to_seconds
from ._records import Outcome, Task, parse_outcome

if TYPE_CHECKING:
    from ._steps import AsyncSteps, Steps

# The server's limits for one heartbeat.
_LOG_LINES = 1000
_LOG_LINE_CHARS = 1000
_PROGRESS_TEXT_CHARS = 200
_COST_MAX = 1_000_000_000


def printable(text: str) -> str:
    """Escapes lone surrogates, which UTF-8 cannot encode. File names can contain them."""
    return text.encode(errors="backslashreplace").decode()


class AttemptState:
    """What the thread of a handler and the thread of its worker share."""

    def __init__(self) -> None:
        self.aborted = threading.Event()
        self.abort_reason: AbortReason | None = None
        self.cost: int | None = None
        self.steps: Callable[[], Any] | None = None
        self.progress: deque[tuple[float, str]] = deque(maxlen=1)
        self.lines: deque[str] = deque(maxlen=_LOG_LINES)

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
        self.results: Mapping[str, Outcome] = {
            name: parse_outcome(one) for name, one in task.raw.get("results", {}).items()
        }
        """The outcomes of the task's predecessors in its workflow, by name."""
        self.logger = logging.LoggerAdapter(
            logging.getLogger("quorumq.task"),
            {"task_id": task.id, "queue": task.queue, "attempt": task.attempts},
        )
        """The logger `quorumq.task`, with `task_id`, `queue` and `attempt` in each record."""

    @property
    def step(self) -> "Steps":
        """Durable steps, sleeps, signals and child tasks. See AsyncContext for async handlers."""
        if self._state.steps is None:
            raise RuntimeError("steps are available only in a handler that a worker runs")
        steps: Steps = self._state.steps()
        return steps

    @property
    def abort_reason(self) -> AbortReason | None:
        """Why the handler should stop, or None while it may continue."""
        return self._state.abort_reason

    def raise_if_aborted(self) -> None:
        """Raises TaskAborted, or TaskSuspended, if the handler should stop."""
        if self.abort_reason is not None:
            raise error_of_abort(self.abort_reason)

    def sleep(self, seconds: Duration) -> None:
        """Blocks like `time.sleep`, but raises TaskAborted as soon as the handler should stop."""
        self._state.aborted.wait(to_seconds("seconds", seconds))
        self.raise_if_aborted()

    def progress(self, fraction: float, text: str = "") -> None:
        """Reports the completed fraction, 0..1. The latest report is sent about once a second."""
        if not 0 <= fraction <= 1:
            raise ValueError(f"fraction: must be 0 to 1, not {fraction!r}")
        self._state.progress.append((float(fraction), printable(text)[:_PROGRESS_TEXT_CHARS]))

    def log(self, line: object) -> None:
        """Appends up to 1,000 characters to the task's log on the server."""
        self._state.lines.append(printable(str(line))[:_LOG_LINE_CHARS])

    def set_cost(self, cost: int) -> None:
        """Sets the actual cost, 1..1,000,000,000, that rate limits charge for the finished task."""
        if type(cost) is not int or not 1 <= cost <= _COST_MAX:
            raise ValueError(f"cost: must be an integer from 1 to {_COST_MAX}, not {cost!r}")
        self._state.cost = cost


class AsyncContext(Context):
    """The context of an async handler, whose steps are coroutines."""

    if TYPE_CHECKING:

        @property
        def step(self) -> "AsyncSteps": ...  # type: ignore[override]
