"""The objects that the server returns."""

import base64
from collections.abc import Mapping
from dataclasses import dataclass, field
from datetime import datetime
from typing import Any, Literal, TypeAlias

from ._codec import CodecError, is_envelope
from ._values import decode_builtin

Json: TypeAlias = Mapping[str, Any]

TaskState: TypeAlias = Literal[
    "delayed", "waiting", "ready", "leased", "completed", "failed", "canceled", "expired"
]
FailureReason: TypeAlias = Literal["out_of_attempts", "permanent", "crashed"]
BatchState: TypeAlias = Literal["open", "closed", "completed", "failed", "canceled"]


@dataclass(frozen=True)
class ExceptionInfo:
    """An exception that a worker reported, in any language. Missing parts are empty."""

    type: str
    message: str
    stack: str
    causes: tuple[ExceptionInfo, ...]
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
    step: str | None
    """The step with whose error the attempt finished."""
    step_attempt: int | None
    """The number of the step's attempt, if this entry is one."""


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
    failure_reason: FailureReason | None
    """Why the task is `failed`; None in any other state."""
    payload: Any
    """The value without the definition's type, or bytes for a payload that is not JSON."""
    attributes: Json
    """The JSON object that accompanies the payload; empty if there is none."""
    external_id: str | None
    """The name under which a transaction created the task."""
    priority: int
    rank: int
    """Within a priority, smaller ranks are claimed first."""
    attempts: int
    """The number of attempts so far, including a running one."""
    max_attempts: int
    created_at: datetime
    updated_at: datetime
    run_at: datetime | None
    started_at: datetime | None
    """In a single-shard queue, when the task was last claimed. Claims do not report it."""
    expired_leases: int
    """In a single-shard queue, the leases that have expired. Claims do not report it."""
    worker_id: str | None
    fairness_key: str | None
    tags: tuple[str, ...]
    workflow_id: str | None
    workflow_task: str | None
    schedule: str | None
    """The schedule that created the task."""
    scheduled_at: datetime | None
    """The time for which that schedule created it, however late it runs."""
    parent_id: str | None
    """The task that invoked this one."""
    batch_id: str | None
    follows_batch: str | None
    """The batch whose `on_success` or `on_finish` task this is."""
    waits_for: str | None
    """What the task waits for, such as sleep, signal or child."""
    step: str | None
    """The step that the task waits for or retries, or with which it failed."""
    step_attempts: int
    """The number of attempts of that step so far."""
    unread_signals: int
    """The number of signals that no step has consumed."""
    ending: Literal["canceled", "failed"] | None
    """The state in which the task ends once its cleanup has run."""
    results: Mapping[str, Outcome]
    """In a claimed task of a workflow, the outcomes of its dependencies by name."""
    progress: float | None
    progress_text: str | None
    error: str | None
    exception: ExceptionInfo | None
    attempt_history: tuple[Attempt, ...]
    raw: Json = field(repr=False)
    """All fields, as the HTTP API returned them."""


@dataclass(frozen=True)
class Step:
    """A stored step of a task."""

    name: str
    kind: Literal["run", "sleep", "signal", "child", "batch", "loop"]
    state: Literal[
        "waiting",
        "retrying",
        "running",
        "unfinished",
        "completed",
        "failed",
        "timed_out",
        "canceled",
    ]
    attempts: int
    """For a `run`: its attempts so far."""
    rounds: int
    """For a loop: its finished rounds."""
    started_at: datetime
    finished_at: datetime | None
    until: datetime | None
    """When a sleep ends, a wait or child times out, or the next attempt is due."""
    signal: str | None
    child_id: str | None
    result: Any
    error: str | None
    omitted: bool
    """Whether the value was too large to include. `tasks.get_step` returns it."""


@dataclass(frozen=True)
class StoredSignal:
    """A signal that no step has consumed yet."""

    name: str
    signal_id: str | None
    payload: Any
    omitted: bool
    received_at: datetime


@dataclass(frozen=True)
class SentSignal:
    """The response to a signal."""

    task_id: str
    duplicate: bool
    """Whether the task had received this `signal_id` before."""


@dataclass(frozen=True)
class TaskSteps:
    """The steps and unread signals of a task, in order of creation."""

    steps: tuple[Step, ...]
    signals: tuple[StoredSignal, ...]


@dataclass(frozen=True)
class Batch:
    """A batch at the time when it was read."""

    id: str
    state: BatchState
    pending: Literal["cancel", "retry"] | None
    """The action that has not yet reached all tasks."""
    total: int
    counts: Mapping[str, int]
    """The number of tasks in each state, and `purged`."""
    created_at: datetime
    closed_at: datetime | None
    finished_at: datetime | None
    on_success_task_id: str | None
    on_finish_task_id: str | None


@dataclass(frozen=True)
class BatchResult(Outcome):
    """The state and outcome of a task in a batch."""

    queue: str


def _time_of(record: Json, name: str) -> datetime | None:
    return datetime.fromisoformat(record[name]) if name in record else None


def _stored(record: Json, name: str) -> Any:
    """A value that was sent over gRPC need not be JSON."""
    encoded = record.get(f"{name}Base64")
    return record.get(name) if encoded is None else base64.b64decode(encoded)


def data_of(record: Json, name: str) -> Any:
    """Returns a payload or result for its schema. Raises CodecError if it is still encoded."""
    data, reason = _stored(record, name), record.get(f"{name}Error")
    if reason is None and is_envelope(data):
        reason = f"it is encrypted with the key {data.get('key')}; give the client its codec"
    if reason is not None:
        raise CodecError(f"the {name} cannot be decoded: {reason}")
    return data


def value_of(record: Json, name: str) -> Any:
    """Returns it without a schema. One that cannot be decoded is returned as it is stored."""
    return decode_builtin(_stored(record, name))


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
        started_at=datetime.fromisoformat(record["startedAt"]),
        finished_at=datetime.fromisoformat(record["finishedAt"]),
        outcome=record["outcome"],
        step=record.get("step"),
        step_attempt=record.get("stepAttempt"),
        error=record.get("error"),
        exception=_exception_of(record),
    )


def parse_task(record: Json) -> Task:
    return Task(
        id=record["id"],
        queue=record["queue"],
        state=record["state"],
        failure_reason=record.get("failureReason"),
        payload=value_of(record, "payload"),
        attributes=record.get("attributes", {}),
        external_id=record.get("externalId"),
        priority=record["priority"],
        rank=record.get("rank", 0),
        attempts=record["attempts"],
        max_attempts=record["maxAttempts"],
        created_at=datetime.fromisoformat(record["createdAt"]),
        updated_at=datetime.fromisoformat(record["updatedAt"]),
        run_at=_time_of(record, "runAt"),
        started_at=_time_of(record, "startedAt"),
        expired_leases=record.get("expiredLeases", 0),
        worker_id=record.get("workerId"),
        fairness_key=record.get("fairnessKey"),
        tags=tuple(record.get("tags", ())),
        workflow_id=record.get("workflowId"),
        workflow_task=record.get("workflowTask"),
        schedule=record.get("schedule"),
        scheduled_at=_time_of(record, "scheduledAt"),
        parent_id=record.get("parentId"),
        batch_id=record.get("batchId"),
        follows_batch=record.get("followsBatch"),
        waits_for=record.get("waitsFor"),
        step=record.get("step"),
        step_attempts=record.get("stepAttempts", 0),
        unread_signals=record.get("unreadSignals", 0),
        ending=record.get("ending"),
        results={name: parse_outcome(one) for name, one in record.get("results", {}).items()},
        progress=record.get("progress"),
        progress_text=record.get("progressText"),
        error=record.get("error"),
        exception=_exception_of(record),
        attempt_history=tuple(map(_parse_attempt, record.get("attemptHistory", ()))),
        raw=record,
    )


def parse_step(record: Json) -> Step:
    return Step(
        name=record["name"],
        kind=record["kind"],
        state=record["state"],
        attempts=record.get("attempts", 0),
        rounds=record.get("rounds", 0),
        started_at=datetime.fromisoformat(record["startedAt"]),
        finished_at=_time_of(record, "finishedAt"),
        until=_time_of(record, "until"),
        signal=record.get("signal"),
        child_id=record.get("childId"),
        result=value_of(record, "result"),
        error=record.get("error"),
        omitted=record.get("omitted", False),
    )


def _parse_signal(record: Json) -> StoredSignal:
    return StoredSignal(
        name=record["name"],
        signal_id=record.get("signalId"),
        payload=value_of(record, "payload"),
        omitted=record.get("omitted", False),
        received_at=datetime.fromisoformat(record["receivedAt"]),
    )


def parse_steps(record: Json) -> TaskSteps:
    return TaskSteps(
        tuple(map(parse_step, record["steps"])), tuple(map(_parse_signal, record["signals"]))
    )


def parse_batch(record: Json) -> Batch:
    return Batch(
        id=record["id"],
        state=record["state"],
        pending=record.get("pending"),
        total=record["total"],
        counts=record["counts"],
        created_at=datetime.fromisoformat(record["createdAt"]),
        closed_at=_time_of(record, "closedAt"),
        finished_at=_time_of(record, "finishedAt"),
        on_success_task_id=record.get("onSuccessTaskId"),
        on_finish_task_id=record.get("onFinishTaskId"),
    )


def parse_batch_result(record: Json) -> BatchResult:
    return BatchResult(**vars(parse_outcome(record)), queue=record["queue"])
