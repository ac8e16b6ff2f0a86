"""The client's errors, and the exceptions with which a handler controls how its task ends."""

import math
from collections.abc import Sequence
from typing import Any, Literal, TypeAlias

from ._options import DELAY_SECONDS_MAX, Duration, to_seconds
from ._records import ExceptionInfo, Task

AbortReason: TypeAlias = Literal["canceled", "lease_lost", "timeout", "closed"]


class QuorumQError(Exception):
    """A failed call. Match on `code`, never on the message.

    The code is one of the server's, or `unavailable` (no node could be reached, and nothing was
    changed), `tls` (no TLS connection could be established) or `closed` (the client was closed).
    The steps of a task that is ending raise it with the code `canceled`.
    """

    def __init__(self, code: str, message: str) -> None:
        super().__init__(code, message)
        self.code = code
        self.message = message
        self.field: str | None = None
        """The invalid field, as the HTTP API spells it."""
        self.request_id: str | None = None
        """The id of the request in the server's log."""
        self.retry_after_seconds = 0.0

    def __str__(self) -> str:
        return f"{self.code}: {self.message}"


class BulkError(Exception):
    """Some tasks of `enqueue_many` failed. `results` has a handle or a QuorumQError for each."""

    def __init__(self, results: Sequence[Any]) -> None:
        super().__init__(results)
        self.results = results

    def __str__(self) -> str:
        failed = [(i, one) for i, one in enumerate(self.results) if isinstance(one, QuorumQError)]
        index, first = failed[0]
        return f"{len(failed)} of {len(self.results)} tasks failed, first at index {index}: {first}"


class RemoteError(Exception):
    """The cause of a TaskFailedError, so that a traceback includes the worker's stack."""

    def __init__(self, info: ExceptionInfo) -> None:
        super().__init__(info)
        self.info = info

    def __str__(self) -> str:
        parts = (self.info, *self.info.causes)
        texts = (one.stack.rstrip() or f"{one.type}: {one.message}" for one in parts)
        return "\n" + "\nCaused by: ".join(texts)


class TaskFailedError(Exception):
    """A task finished as `failed`, `canceled` or `expired`, so it has no result."""

    def __init__(self, task: Task, result: Any = None) -> None:
        super().__init__(task, result)
        self.task = task
        self.state = task.state
        self.failure_reason = task.failure_reason
        """Why the task is `failed`; None if it was canceled or has expired."""
        self.exception = task.exception
        """The exception of the last failed attempt, if its worker reported one."""
        self.result = result
        """The value that the handler passed to FailTask."""
        if task.exception is not None:
            self.__cause__ = RemoteError(task.exception)

    def __str__(self) -> str:
        task = self.task
        text = f"task {task.id} of the queue {task.queue} finished as {task.state}"
        return f"{text}: {task.error}" if task.error else text

    def __repr__(self) -> str:
        """Without the task, whose payload does not belong in a log."""
        return f"{type(self).__name__}({str(self)!r})"


class FailTask(Exception):
    """Raised by a handler to fail its task without a retry. `result` is stored with the failure."""

    def __init__(self, message: str, *, result: Any = None) -> None:
        super().__init__(message)
        self.result = result


class RetryTask(Exception):
    """Raised by a handler to fail this attempt and choose the delay before the next one."""

    def __init__(self, message: str, *, delay_seconds: Duration | None = None) -> None:
        super().__init__(message)
        self.delay_seconds = None if delay_seconds is None else _clamp_delay(delay_seconds)


class PostponeTask(Exception):
    """Raised by a handler to defer a task that cannot run yet. The attempt does not count."""

    def __init__(self, message: str, *, delay_seconds: Duration) -> None:
        super().__init__(message)
        self.delay_seconds = _clamp_delay(delay_seconds)


class TaskAborted(BaseException):
    """Ends a handler that should stop. Like CancelledError, `except Exception` lets it pass."""

    def __init__(self, reason: AbortReason) -> None:
        super().__init__(reason)
        self.reason = reason


class TaskSuspended(BaseException):
    """Unwinds a handler whose task is given up, as when it waits for a step. Do not catch it.

    No step runs after it. The handler starts again when the task continues.
    """


def _clamp_delay(delay: Duration) -> float:
    """An error about a computed delay would hide the failure that the handler reports."""
    if not (isinstance(delay, float) and math.isinf(delay)):
        delay = to_seconds("delay_seconds", delay, -math.inf)
    return min(max(delay, 0), DELAY_SECONDS_MAX)


# Tracebacks and stored exceptions show the public names.
for _class in (
    QuorumQError,
    BulkError,
    RemoteError,
    TaskFailedError,
    FailTask,
    RetryTask,
    PostponeTask,
    TaskAborted,
    TaskSuspended,
):
    _class.__module__ = "quorumq"
