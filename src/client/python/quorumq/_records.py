"""The objects that the server returns."""

import base64
from collections.abc import Mapping
from dataclasses import dataclass, field
from datetime import datetime
from typing import Any, Literal, TypeAlias

Json: TypeAlias = Mapping[str, Any]

TaskState: TypeAlias = Literal[
    "delayed", "ready", "leased", "completed", "failed", "dead", "canceled", "expired"
]


@dataclass(frozen=True)
class ExceptionInfo:
    """An exception that a worker reported, in any language. Missing parts are empty."""

    type: str
    message: str
    stack: str
    causes: tuple["ExceptionInfo", ...]
    """Outermost first."""


@dataclass(frozen=True)
class Attempt:
    """One attempt in the history of a task."""

    number: int
    worker_id: str
    started_at: datetime
    finished_at: datetime
    outcome: str
    error: str | None
    exception: ExceptionInfo | None


@dataclass(frozen=True)
class Outcome:
    """How a predecessor in a workflow finished."""

    task_id: str
    state: TaskState
    result: Any
    error: str | None
    omitted: bool
    """Whether the result was too large to include, or was purged."""


@dataclass(frozen=True)
class Task:
    """A task at the time when it was read."""

    id: str
    queue: str
    state: TaskState
    payload: Any
    """The JSON value, or bytes for a payload that is not JSON."""
    priority: int
    attempts: int
    """The number of attempts so far, including a running one."""
    max_attempts: int
    created_at: datetime
    updated_at: datetime
    run_at: datetime | None
    worker_id: str | None
    fairness_key: str | None
    tags: tuple[str, ...]
    workflow_id: str | None
    workflow_task: str | None
    progress: float | None
    progress_text: str | None
    error: str | None
    exception: ExceptionInfo | None
    attempt_history: tuple[Attempt, ...]
    raw: Json = field(repr=False)
    """All fields, as the HTTP API returned them."""


def parse_time(text: str) -> datetime:
    # Python 3.10 does not parse the suffix Z.
    return datetime.fromisoformat(text.replace("Z", "+00:00"))


def value_of(record: Json, name: str) -> Any:
    """Returns a payload or result. One that was sent over gRPC need not be JSON."""
    encoded = record.get(f"{name}Base64")
    return record.get(name) if encoded is None else base64.b64decode(encoded)


def parse_exception(record: Json) -> ExceptionInfo:
    return ExceptionInfo(
        type=record.get("type", ""),
        message=record.get("message", ""),
        stack=record.get("stack", ""),
        causes=tuple(map(parse_exception, record.get("causes", ()))),
    )


def _exception_of(record: Json) -> ExceptionInfo | None:
    return parse_exception(record["exception"]) if "exception" in record else None


def parse_outcome(record: Json) -> Outcome:
    return Outcome(
        task_id=record["taskId"],
        state=record["state"],
        result=value_of(record, "result"),
        error=record.get("error"),
        omitted=record.get("omitted", False),
    )


def _parse_attempt(record: Json) -> Attempt:
    return Attempt(
        number=record["number"],
        worker_id=record["workerId"],
        started_at=parse_time(record["startedAt"]),
        finished_at=parse_time(record["finishedAt"]),
        outcome=record["outcome"],
        error=record.get("error"),
        exception=_exception_of(record),
    )


def parse_task(record: Json) -> Task:
    return Task(
        id=record["id"],
        queue=record["queue"],
        state=record["state"],
        payload=value_of(record, "payload"),
        priority=record["priority"],
        attempts=record["attempts"],
        max_attempts=record["maxAttempts"],
        created_at=parse_time(record["createdAt"]),
        updated_at=parse_time(record["updatedAt"]),
        run_at=parse_time(record["runAt"]) if "runAt" in record else None,
        worker_id=record.get("workerId"),
        fairness_key=record.get("fairnessKey"),
        tags=tuple(record.get("tags", ())),
        workflow_id=record.get("workflowId"),
        workflow_task=record.get("workflowTask"),
        progress=record.get("progress"),
        progress_text=record.get("progressText"),
        error=record.get("error"),
        exception=_exception_of(record),
        attempt_history=tuple(map(_parse_attempt, record.get("attemptHistory", ()))),
        raw=record,
    )
