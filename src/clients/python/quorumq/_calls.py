"""The calls of a producer, shared by the blocking and the asyncio client."""

import math
import time
import uuid
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, TypeAlias
from urllib.parse import quote, urlencode

from . import _kit
from ._cluster import Cluster
from ._codec import ValueKind
from ._definition import NewTask, Signals, TaskDefinition
from ._errors import QuorumQError, TaskFailedError
from ._io import logger
from ._options import Duration, encode_json, encode_options, to_seconds
from ._publisher import ensure_order
from ._records import (
    Json,
    SentSignal,
    Step,
    Task,
    TaskSteps,
    data_of,
    parse_step,
    parse_steps,
    parse_task,
    value_of,
)
from ._schema import Schema, matches, schema_of_value
from ._transport import Request, Retries, Transport, error_of_body

TaskInput: TypeAlias = NewTask[Any] | Mapping[str, Any]

_BATCH_TASKS = 1000
_BATCH_BYTES = 1024 * 1024
_BATCH_PATIENCE_SECONDS = 10
# A shorter poll notices a hung node sooner.
_RESULT_WAIT_SECONDS = 5
_RESULT_POLL_SECONDS = 0.1


@dataclass(frozen=True)
class Created:
    """What a handle knows about its task."""

    id: str
    result_schema: Schema
    duplicate: bool = False
    outcome: str | None = None
    signals: Signals | None = None


def known_task(task: str | TaskDefinition[Any, Any], task_id: str) -> Created:
    definition = definition_of(task)
    return Created(task_id, definition.schemas[1], signals=definition.signals)


def definition_of(task: str | TaskDefinition[Any, Any]) -> TaskDefinition[Any, Any]:
    return task if isinstance(task, TaskDefinition) else TaskDefinition(task)


def task_path(task_id: str, action: str = "") -> str:
    return f"/tasks/{uuid.UUID(str(task_id))}{action}"


def _key_fields(idempotency_key: str, queue: str | None) -> dict[str, str]:
    return {"idempotencyKey": idempotency_key} | ({} if queue is None else {"queue": queue})


def _key_path(idempotency_key: str, queue: str | None) -> str:
    return f"/tasks/by-idempotency-key?{urlencode(_key_fields(idempotency_key, queue))}"


def step_path(task_id: str, name: str) -> str:
    return task_path(task_id, f"/steps/{quote(name, safe='')}")


def new_task_of(task: TaskInput) -> NewTask[Any]:
    if isinstance(task, Mapping) and {"queue", "payload"} <= task.keys():
        options = dict(task)
        task = definition_of(options.pop("queue")).with_(**options)
    if not isinstance(task, NewTask):
        raise TypeError("a task must come from with_(), or be a dict with queue and payload")
    return task


class _Create:
    """One task to create. A generated idempotency key makes it safe to send again."""

    def __init__(self, cluster: Cluster, task: NewTask[Any], fields: Json) -> None:
        self._cluster, self._task, self._fields = cluster, task, fields
        key = fields.get("fairnessKey", fields.get("uniqueKey"))
        self.order_key = None if key is None else (fields["queue"], key)
        # A unique key excludes an idempotency key, and its task may release it before a retry.
        self.is_repeatable = "uniqueKey" not in fields
        self._has_generated_key = self.is_repeatable and "idempotencyKey" not in fields
        self.renew()

    def renew(self) -> bytes:
        """Generates another key, and thus chooses another shard. No attempt may be in doubt."""
        fields = dict(self._fields)
        if self._has_generated_key:
            fields["idempotencyKey"] = self._cluster.new_idempotency_key()
        self.body = encode_json(fields)
        return self.body

    def created(self, record: Json) -> Created:
        duplicate = record.get("duplicate", False) and not self._has_generated_key
        schema, signals = self._task.result_schema, self._task.signals
        return Created(record["id"], schema, duplicate, record.get("outcome"), signals)

    async def resolve(self, transport: Transport, error: QuorumQError) -> Created:
        """Returns the existing task if the error is a conflict with the same call, or raises it.

        The server compares what is stored, which encryption and computed defaults change.
        """
        fields, pattern = self._task.fields, self._task.payload_pattern
        may_differ = pattern is not None or transport.pipeline.codec is not None
        if error.code != "idempotency_conflict" or "idempotencyKey" not in fields or not may_differ:
            raise error
        path = _key_path(fields["idempotencyKey"], fields["queue"])
        try:
            record = await transport.request(Request("GET", path))
        except QuorumQError as failure:
            if failure.code in ("not_found", "permission_denied"):
                raise error from None
            raise
        if not has_payload(record, self._task):
            raise error
        return self.created({"id": record["id"], "duplicate": True})


def has_payload(record: Json, task: NewTask[Any]) -> bool:
    """Ignores the values that the task's schema has computed."""
    pattern = task.payload_pattern
    return matches(record.get("payload"), task.fields["payload"] if pattern is None else pattern)


async def enqueue(transport: Transport, task: NewTask[Any]) -> Created:
    task.check_independent()
    if (queue := task.definition.name) in transport.ordered_outbox_queues:
        transport.ordered_outbox_queues.discard(queue)
        text = "a task without tx overtakes those of its key that are still in the outbox"
        logger.warning("%s: %s; enqueue all its tasks with tx", queue, text)
    with transport.pipeline.creating("enqueue", [task.fields]) as [fields]:
        create = _Create(transport.cluster, task, fields)
        await ensure_order(transport, [task])
        request = Request(
            "POST", "/tasks", create.body, create.is_repeatable, other_body=create.renew
        )
        try:
            return create.created(await transport.request(request))
        except QuorumQError as error:
            return await create.resolve(transport, error)


async def enqueue_many(
    transport: Transport, given: Sequence[TaskInput]
) -> list[Created | QuorumQError]:
    """Validates all tasks, and then sends one batch after the other."""
    tasks = [new_task_of(one) for one in given]
    for task in tasks:
        task.check_independent()
    results: list[Created | QuorumQError] = []
    with transport.pipeline.creating("enqueue", [one.fields for one in tasks], results) as sent:
        creates = [_Create(transport.cluster, *pair) for pair in zip(tasks, sent, strict=True)]
        await ensure_order(transport, tasks)
        results += await _send_batches(transport, creates)
    return results


async def _send_batches(
    transport: Transport, creates: Sequence[_Create]
) -> list[Created | QuorumQError]:
    """Tasks that find no leader are left to a second pass, with the later ones of their keys."""
    results: dict[_Create, Created | QuorumQError] = {}
    for may_defer in (True, False):
        stalled: set[object] = set()
        for whole in _batches([one for one in creates if one not in results]):
            batch = [one for one in whole if one.order_key not in stalled]
            deadline = time.monotonic() + transport.cluster.timeout_seconds
            if not batch:
                continue
            results |= await _send_batch(transport, batch, deadline, may_defer=may_defer)
            stalled |= {one.order_key for one in batch if one not in results} - {None}
            outcomes = [results.get(one) for one in batch]
            if all(isinstance(one, QuorumQError) and _is_outage(one) for one in outcomes):
                # Each further batch would wait for its whole timeout too.
                text = f"not sent after an earlier error: {outcomes[-1]}"
                unsent = QuorumQError("unavailable", text)
                return [results.get(one, unsent) for one in creates]
    return [results[one] for one in creates]


def _is_outage(error: QuorumQError) -> bool:
    return error.code in ("unavailable", "unknown_outcome", "no_leader", "draining")


def _batches(creates: Sequence[_Create]) -> Iterator[list[_Create]]:
    batch: list[_Create] = []
    size = 0
    for create in creates:
        if batch and (len(batch) == _BATCH_TASKS or size + len(create.body) > _BATCH_BYTES):
            yield batch
            batch, size = [], 0
        batch.append(create)
        size += len(create.body)
    if batch:
        yield batch


async def _send_batch(
    transport: Transport, batch: Sequence[_Create], deadline: float, *, may_defer: bool
) -> dict[_Create, Created | QuorumQError]:
    """Each task has its own retries, because a batch can fail in part.

    With `may_defer`, a task that has twice found no leader gets no result.
    """
    results: dict[_Create, Created | QuorumQError] = {}
    pending = {
        one: Retries(deadline, is_repeatable=one.is_repeatable, reports_doubt=True) for one in batch
    }
    failures = 0
    while pending:
        delay = 0.0
        items = await _attempt_batch(transport, list(pending), deadline, failures)
        if any(isinstance(one, QuorumQError) and one.code == "no_leader" for one in items):
            await transport.find_leaders(transport.cluster.current, failures)
        for (create, retries), item in zip(list(pending.items()), items, strict=True):
            try:
                if isinstance(item, QuorumQError):
                    delay = max(delay, retries.delay_after(item))
                    if retries.may_move(item):
                        create.renew()
                        if may_defer and failures > 0:
                            del pending[create]
                    continue
                results[create] = create.created(item)
            except QuorumQError as error:
                results[create] = error.with_traceback(None)
            del pending[create]
        failures += 1
        await transport.io.sleep(delay if pending else 0)
    for create, result in results.items():
        if isinstance(result, QuorumQError):
            try:
                results[create] = await create.resolve(transport, result)
            except QuorumQError as error:
                results[create] = error.with_traceback(None)
    return results


async def _attempt_batch(
    transport: Transport, batch: Sequence[_Create], deadline: float, failures: int
) -> list[Json | QuorumQError]:
    request = Request(
        "POST",
        "/tasks/bulk",
        b'{"tasks":[%b]}' % b",".join(one.body for one in batch),
        is_repeatable=all(one.is_repeatable for one in batch),
        patience_seconds=_BATCH_PATIENCE_SECONDS,
    )
    try:
        response = await transport.attempt(request, deadline, failures)
    except QuorumQError as error:
        if error.code != "payload_too_large" or len(batch) == 1:
            return [error] * len(batch)
        # The node, or a proxy, accepts less than _BATCH_BYTES.
        halves = (batch[: len(batch) // 2], batch[len(batch) // 2 :])
        first, second = [await _attempt_batch(transport, h, deadline, failures) for h in halves]
        return first + second
    return [item.get("task") or error_of_body(item) for item in response["results"]]


async def get(transport: Transport, task_id: str) -> Task:
    return parse_task(await transport.request(Request("GET", task_path(task_id))))


async def find(transport: Transport, idempotency_key: str, queue: str) -> Json | None:
    try:
        record: Json = await transport.request(Request("GET", _key_path(idempotency_key, queue)))
    except QuorumQError as error:
        if error.code != "not_found":
            raise
        return None
    return record


async def update(
    transport: Transport, task_id: str, payload: object, attributes: Json | None
) -> Task:
    body = encode_options({"attributes": attributes})
    if payload is not None:
        body["payload"] = schema_of_value("payload", payload).encode(payload)
        body = await _with_encoded(transport, body, "payload", task_path(task_id))
    request = Request("POST", task_path(task_id, "/update"), encode_json(body))
    return parse_task(await transport.request(request))


async def _with_encoded(
    transport: Transport, fields: dict[str, Any], kind: ValueKind, path: str
) -> dict[str, Any]:
    """Encodes a payload for the existing task at `path`. A codec may depend on its queue."""
    if transport.pipeline.codec is None:
        return fields
    queue = (await transport.request(Request("GET", path, is_raw=True)))["queue"]
    return transport.pipeline.with_encoded(fields, "payload", kind, queue)


async def cancel(transport: Transport, task_id: str, force: bool) -> Task:
    body = encode_json({"force": True}) if force else None
    request = Request("POST", task_path(task_id, "/cancel"), body)
    try:
        return parse_task(await transport.request(request))
    except QuorumQError as error:
        cause = error.__cause__
        if not isinstance(cause, QuorumQError) or cause.code != "already_settled":
            raise
    # A retry found the task finished, possibly because of the first attempt.
    task = await get(transport, task_id)
    if task.state != "canceled":
        raise cause
    return task


async def signal(
    transport: Transport,
    task_id: str | None,
    idempotency_key: str | None,
    name: str,
    payload: object,
    signal_id: str | None,
    signals: Signals | None = None,
    *,
    queue: str | None = None,
) -> SentSignal:
    """A generated id makes the request safe to repeat."""
    if (task_id is None) == (idempotency_key is None):
        raise TypeError("specify either a task id or idempotency_key")
    if task_id is not None and queue is not None:
        raise TypeError("queue requires idempotency_key")
    fields: dict[str, Any] = {"name": name}
    fields["signalId"] = str(uuid.uuid4()) if signal_id is None else signal_id
    schema = schema_of_value("payload", payload) if signals is None else signals.schema(name)
    if (data := schema.encode(payload)) is not None:
        target = _key_path(str(idempotency_key), queue) if task_id is None else task_path(task_id)
        fields = await _with_encoded(transport, fields | {"payload": data}, "signal", target)
    if task_id is None:
        fields |= _key_fields(str(idempotency_key), queue)
    path = "/signals" if task_id is None else task_path(task_id, "/signals")
    response = await transport.request(Request("POST", path, encode_json(fields)))
    return SentSignal(response["taskId"], signal_id is not None and response["duplicate"])


async def steps(transport: Transport, task_id: str) -> TaskSteps:
    return parse_steps(await transport.request(Request("GET", task_path(task_id, "/steps"))))


async def step(transport: Transport, task_id: str, name: str) -> Step:
    return parse_step(await transport.request(Request("GET", step_path(task_id, name))))


async def retry(
    transport: Transport,
    task_id: str,
    from_step: str | None,
    discard_signals: bool,
    force: bool,
    repeat: bool,
    compensated: bool,
) -> Task:
    fields: dict[str, Any] = {"discardSignals": discard_signals, "repeat": repeat}
    if from_step is not None:
        fields["fromStep"] = from_step
    if compensated:
        fields["compensated"] = True
    if force:
        fields["force"] = True
    body = encode_json(fields)
    request = Request("POST", task_path(task_id, "/retry"), body, is_repeatable=False)
    return parse_task(await transport.request(request))


async def long_poll(
    transport: Transport,
    path: str,
    timeout_seconds: Duration | None,
    pending: Callable[[Json], str | None],
) -> Json:
    """Returns the first response for which `pending` has no text for a TimeoutError."""
    limit = math.inf if timeout_seconds is None else to_seconds("timeout_seconds", timeout_seconds)
    deadline = time.monotonic() + limit
    server = _kit.current
    is_drained = server is not None and await transport.io.call(server._drain_for_result)
    while True:
        # On the paused clock of a test server, a wait would never end.
        wait = 0 if server else int(min(max(deadline - time.monotonic(), 0), _RESULT_WAIT_SECONDS))
        request = Request("GET", f"{path}?waitSeconds={wait}", wait_seconds=wait)
        # However little time is left, a request gets enough to survive a failover.
        left = max(deadline - time.monotonic() - wait, _RESULT_WAIT_SECONDS)
        timeout = min(transport.cluster.timeout_seconds, left)
        response: Json = await transport.request(request, timeout)
        if (text := pending(response)) is None:
            return response
        if is_drained:
            raise TimeoutError(f"{text}: advance the test server's clock, or serve its definition")
        if time.monotonic() >= deadline:
            raise TimeoutError(f"{text} after {limit} seconds")
        if wait == 0:
            await transport.io.sleep(_RESULT_POLL_SECONDS)


async def result(transport: Transport, task: Created, timeout_seconds: Duration | None) -> Any:
    def pending(response: Json) -> str | None:
        state = response["task"]["state"]
        return f"task {task.id} is still {state}" if response["result"] is None else None

    response = await long_poll(transport, task_path(task.id, "/result"), timeout_seconds, pending)
    if response["task"]["state"] == "completed":
        return task.result_schema.decode(data_of(response["result"], "result"))
    value = value_of(response["result"], "result")
    raise TaskFailedError(await with_history(transport, parse_task(response["task"])), value)


async def with_history(transport: Transport, task: Task) -> Task:
    """Adds the attempts and their exceptions, unless the task was deleted or retried meanwhile."""
    try:
        current = await get(transport, task.id)
    except QuorumQError:
        return task
    return current if current.state == task.state else task


async def request(
    transport: Transport, method: str, path: str, body: object, query: Mapping[str, object] | None
) -> Any:
    if not path.startswith("/") or path.startswith("/v1/") or "?" in path:
        raise ValueError(f'path: must be like "/queues", without /v1 and a query, not {path!r}')
    method = method.upper()
    path = quote(path, safe="/%:") + (f"?{urlencode(query)}" if query else "")
    content = None if body is None else encode_json(body)
    # The server may take long, for example for a bulk operation.
    patience = transport.cluster.timeout_seconds / 2
    is_repeatable = method in ("GET", "PUT")
    return await transport.request(
        Request(method, path, content, is_repeatable, patience_seconds=patience, is_raw=True)
    )
