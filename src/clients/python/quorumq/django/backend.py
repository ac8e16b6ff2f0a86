"""Stores the tasks of django.tasks in QuorumQ. Each Django queue is a queue of the same name."""

import traceback
from collections.abc import Iterable
from contextlib import nullcontext
from dataclasses import replace
from datetime import datetime
from typing import Any, Unpack

from django.db import close_old_connections, connections, transaction
from django.tasks import Task, TaskContext, TaskResult, TaskResultStatus
from django.tasks.backends.base import BaseTaskBackend
from django.tasks.base import TaskError
from django.tasks.exceptions import TaskResultDoesNotExist
from django.tasks.signals import task_enqueued, task_finished, task_started
from django.utils import timezone
from django.utils.json import normalize_json
from django.utils.module_loading import import_string

import quorumq
from quorumq import _calls
from quorumq._definition import check_queue_name
from quorumq._io import run_blocking
from quorumq._records import parse_task, value_of
from quorumq.django import outbox
from quorumq.django.declared import QuorumQTask, definition_of, options_of, payload_of

_STATUS_OF_STATE = {
    "delayed": TaskResultStatus.READY,
    "waiting": TaskResultStatus.RUNNING,
    "ready": TaskResultStatus.READY,
    "leased": TaskResultStatus.RUNNING,
    "completed": TaskResultStatus.SUCCESSFUL,
}

# Follows the queue in the result id of a unique task, which no lookup can find.
_UNIQUE_MARK = "~"

# Django creates a backend for each thread or request. They share one client and its connections.
_clients: dict[str, tuple[dict[str, Any], quorumq.Client]] = {}


class QuorumQBackend(BaseTaskBackend):
    """OPTIONS has the arguments of quorumq.Client, and `task_options` for every enqueue.

    With `database`, an alias in DATABASES, tasks are written in that database's transaction.
    """

    task_class = QuorumQTask
    supports_defer = True
    supports_async_task = True
    supports_get_result = True
    supports_priority = True

    @property
    def outbox_database(self) -> str | None:
        alias: str | None = self.options.get("database")
        return alias

    @property
    def client(self) -> quorumq.Client:
        own = ("task_options", "database")
        options = {name: one for name, one in self.options.items() if name not in own}
        if self.alias not in _clients or _clients[self.alias][0] != options:
            _clients[self.alias] = (options, quorumq.Client(**options))
        return _clients[self.alias][1]

    def create_worker(
        self, queues: Iterable[str] = (), **options: Unpack[quorumq.WorkerOptions]
    ) -> quorumq.Worker:
        """Creates a worker, by default for all QUEUES, that publishes what their tasks declare."""
        definitions = map(self._definition, queues or sorted(self.queues))
        tasks = [one.implement(self.execute) for one in definitions]
        return self.client.create_worker(tasks=tasks, **options)

    def _definition(self, queue: str) -> quorumq.TaskDefinition[Any, Any]:
        return definition_of(self.alias, queue, self.options.get("task_options", {}))

    def enqueue(self, task: Task, args: Any, kwargs: Any) -> TaskResult:
        self.validate_task(task)
        run_at = task.run_after
        if run_at is not None and timezone.is_naive(run_at):
            run_at = timezone.make_aware(run_at)
        payload = payload_of(task, args, kwargs)
        definition = self._definition(task.queue_name)
        options = options_of(task) | {"run_at": run_at}
        if self.outbox_database is None:
            result_id = self.client.tasks.enqueue(definition, payload, **options).id
        else:
            result_id = self._write(definition, payload, options)
        result = self._new_result(task, result_id, payload, timezone.now())
        task_enqueued.send(type(self), task_result=result)
        return result

    def _write(self, definition: quorumq.TaskDefinition, payload: Any, options: Any) -> str:
        """The server assigns the task's id later, so the payload carries that of the result."""
        given = {**self.options.get("task_options", {}), **options}
        result_id, key = outbox.new_id(definition.name, given.get("idempotency_key"))
        if given.get("unique_key") is None:
            options = options | {"idempotency_key": key}
        else:
            result_id = result_id.replace("/", _UNIQUE_MARK, 1)
        tx = connections[self.outbox_database]
        with nullcontext() if tx.in_atomic_block else transaction.atomic(tx.alias):
            self.client.tasks.enqueue(definition, payload | {"id": result_id}, tx=tx, **options)
        return result_id

    def _find(self, result_id: str) -> quorumq.Task | outbox.Row | None:
        queue, _, key = result_id.partition("/")
        if _UNIQUE_MARK in queue:
            reason = "which task holds its unique_key is decided after the commit"
            raise TaskResultDoesNotExist(f"{result_id} has no result, because {reason}")
        if not key:
            return self.client.tasks.get(result_id)
        check_queue_name(queue)
        transport, database = self.client._transport, self.outbox_database
        record = run_blocking(_calls.find(transport, key, queue))
        if record is None and database is not None:
            if row := outbox.find_row(database, queue, key):
                fields = {"queue": queue, "payload": row.payload}
                transport.pipeline.decode_response(fields)
                return replace(row, payload=value_of(fields, "payload"))
            # A relay may have created the task and deleted its row between the two lookups.
            record = run_blocking(_calls.find(transport, key, queue))
        return None if record is None else parse_task(record)

    def get_result(self, result_id: str) -> TaskResult:
        try:
            stored = self._find(str(result_id))
        except (quorumq.QuorumQError, ValueError) as error:
            if isinstance(error, ValueError) or error.code in ("not_found", "invalid_argument"):
                raise TaskResultDoesNotExist(result_id) from error
            raise
        if stored is None or not _is_django_task(stored):
            raise TaskResultDoesNotExist(result_id)
        if isinstance(stored, outbox.Row):
            return self._result_of_row(result_id, stored)
        result = self._result_of(stored)
        if stored.state != "completed":
            return result
        outcome = self.client.tasks.handle(stored.queue, stored.id).result(0)
        started_at = datetime.fromisoformat(outcome["startedAt"])
        result = replace(
            result, started_at=result.started_at or started_at, last_attempted_at=started_at
        )
        return _with_return_value(result, outcome["returnValue"])

    def execute(self, _: Any, context: quorumq.Context) -> Any:
        """The handler of the worker. Like a request, a task gets working database connections."""
        if not _is_django_task(context.task):
            raise quorumq.FailTask("the payload is not a task of django.tasks")
        close_old_connections()
        try:
            return self._execute(self._result_of(context.task), context)
        finally:
            close_old_connections()

    def _execute(self, result: TaskResult, context: quorumq.Context) -> dict[str, Any]:
        task_started.send(type(self), task_result=result)
        first = [TaskContext(task_result=result)] if result.task.takes_context else []
        try:
            value = _storable(result.task.call(*first, *result.args, **result.kwargs))
        except Exception as error:
            is_last = context.attempt >= context.task.max_attempts
            is_postponed = isinstance(error, quorumq.PostponeTask)
            if isinstance(error, quorumq.FailTask) or (is_last and not is_postponed):
                path = f"{type(error).__module__}.{type(error).__qualname__}"
                errors = [TaskError(exception_class_path=path, traceback=traceback.format_exc())]
                failed = replace(_finished(result, TaskResultStatus.FAILED), errors=errors)
                task_finished.send_robust(type(self), task_result=failed)
            raise
        # A failing receiver must not make the task run again.
        finished = _with_return_value(_finished(result, TaskResultStatus.SUCCESSFUL), value)
        task_finished.send_robust(type(self), task_result=finished)
        # The server records no start time for a task whose first attempt succeeds.
        return {"returnValue": value, "startedAt": result.last_attempted_at.isoformat()}

    def _new_result(self, task: Task, task_id: str, payload: Any, at: datetime) -> TaskResult:
        return TaskResult(
            task=task,
            id=task_id,
            status=TaskResultStatus.READY,
            enqueued_at=at,
            started_at=None,
            last_attempted_at=None,
            finished_at=None,
            args=payload["args"],
            kwargs=payload["kwargs"],
            backend=self.alias,
            errors=[],
            worker_ids=[],
        )

    def _task_of(self, payload: Any, queue: str) -> Task:
        task = import_string(payload["task"])
        if not isinstance(task, Task):
            raise quorumq.FailTask(f"{payload['task']} is not a task of django.tasks")
        return task.using(
            priority=payload.get("priority"),
            queue_name=queue,
            run_after=datetime.fromisoformat(text) if (text := payload.get("runAfter")) else None,
            backend=self.alias,
        )

    def _result_of_row(self, result_id: str, row: outbox.Row) -> TaskResult:
        task = self._task_of(row.payload, result_id.partition("/")[0])
        result = self._new_result(task, result_id, row.payload, row.created_at)
        if row.refusal is None:
            return result
        error = TaskError(exception_class_path="quorumq.QuorumQError", traceback=row.refusal)
        return replace(result, status=TaskResultStatus.FAILED, errors=[error])

    def _result_of(self, stored: quorumq.Task) -> TaskResult:
        payload, history = stored.payload, stored.attempt_history
        task = self._task_of(payload, stored.queue)
        # A copy in another queue has the same payload.
        is_own = str(payload.get("id")).replace(_UNIQUE_MARK, "/").startswith(f"{stored.queue}/")
        result_id = payload["id"] if is_own else stored.id
        status = _STATUS_OF_STATE.get(stored.state, TaskResultStatus.FAILED)
        starts = [one.started_at for one in history]
        starts += [stored.updated_at] if stored.state == "leased" else []
        # Django counts attempts by their workers. A claim has no history, and an old one is cut.
        workers = {one.number: one.worker_id for one in history}
        result = replace(
            self._new_result(task, result_id, payload, stored.created_at),
            status=status,
            started_at=min(starts, default=None),
            last_attempted_at=max(starts, default=None),
            errors=[_error_of(one.exception) for one in history if one.exception is not None],
            worker_ids=[workers.get(i + 1, stored.worker_id) for i in range(stored.attempts)],
        )
        return replace(result, finished_at=stored.updated_at) if result.is_finished else result


def _is_django_task(stored: quorumq.Task | outbox.Row) -> bool:
    return isinstance(stored.payload, dict) and {"task", "args", "kwargs"} <= stored.payload.keys()


def _storable(value: object) -> Any:
    try:
        return normalize_json(value)
    except Exception as error:
        # Another attempt would repeat the work and fail in the same way.
        raise quorumq.FailTask(f"invalid return value: {error}") from error


def _finished(result: TaskResult, status: TaskResultStatus) -> TaskResult:
    return replace(result, status=status, finished_at=timezone.now())


def _with_return_value(result: TaskResult, value: object) -> TaskResult:
    # Django's own backends set the field of the frozen class in the same way.
    object.__setattr__(result, "_return_value", value)
    return result


def _error_of(info: quorumq.ExceptionInfo) -> TaskError:
    path = info.type if "." in info.type else f"builtins.{info.type}"
    return TaskError(exception_class_path=path, traceback=str(quorumq.RemoteError(info)).lstrip())
