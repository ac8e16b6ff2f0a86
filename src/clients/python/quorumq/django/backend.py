"""Stores the tasks of django.tasks in QuorumQ. Each Django queue is a queue of the same name."""

import traceback
from collections.abc import Iterable
from dataclasses import replace
from datetime import datetime
from typing import Any

from django.db import close_old_connections
from django.tasks import Task, TaskContext, TaskResult, TaskResultStatus
from django.tasks.backends.base import BaseTaskBackend
from django.tasks.base import TaskError
from django.tasks.exceptions import TaskResultDoesNotExist
from django.tasks.signals import task_enqueued, task_finished, task_started
from django.utils import timezone
from django.utils.json import normalize_json
from django.utils.module_loading import import_string
from typing_extensions import Unpack

import quorumq
from quorumq.django.declared import QuorumQTask, definition_of, options_of, payload_of

_STATUS_OF_STATE = {
    "delayed": TaskResultStatus.READY,
    "waiting": TaskResultStatus.RUNNING,
    "ready": TaskResultStatus.READY,
    "leased": TaskResultStatus.RUNNING,
    "completed": TaskResultStatus.SUCCESSFUL,
}

# Django creates a backend for each thread or request. They share one client and its connections.
_clients: dict[str, tuple[dict[str, Any], quorumq.Client]] = {}


class QuorumQBackend(BaseTaskBackend):
    """OPTIONS has the arguments of quorumq.Client, and `task_options` for every enqueue."""

    task_class = QuorumQTask
    supports_defer = True
    supports_async_task = True
    supports_get_result = True
    supports_priority = True

    @property
    def client(self) -> quorumq.Client:
        options = {name: one for name, one in self.options.items() if name != "task_options"}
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
        handle = self.client.tasks.enqueue(definition, payload, **options_of(task), run_at=run_at)
        result = self._new_result(task, handle.id, payload, timezone.now())
        task_enqueued.send(type(self), task_result=result)
        return result

    def get_result(self, result_id: str) -> TaskResult:
        try:
            stored = self.client.tasks.get(result_id)
        except (quorumq.QuorumQError, ValueError) as error:
            if isinstance(error, ValueError) or error.code == "not_found":
                raise TaskResultDoesNotExist(result_id) from error
            raise
        if not _is_django_task(stored):
            raise TaskResultDoesNotExist(result_id)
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

    def _result_of(self, stored: quorumq.Task) -> TaskResult:
        payload, history = stored.payload, stored.attempt_history
        task = import_string(payload["task"])
        if not isinstance(task, Task):
            raise quorumq.FailTask(f"{payload['task']} is not a task of django.tasks")
        task = task.using(
            priority=payload.get("priority"),
            queue_name=stored.queue,
            run_after=datetime.fromisoformat(text) if (text := payload.get("runAfter")) else None,
            backend=self.alias,
        )
        status = _STATUS_OF_STATE.get(stored.state, TaskResultStatus.FAILED)
        starts = [one.started_at for one in history]
        starts += [stored.updated_at] if stored.state == "leased" else []
        # Django counts attempts by their workers. A claim has no history, and an old one is cut.
        workers = {one.number: one.worker_id for one in history}
        result = replace(
            self._new_result(task, stored.id, payload, stored.created_at),
            status=status,
            started_at=min(starts, default=None),
            last_attempted_at=max(starts, default=None),
            errors=[_error_of(one.exception) for one in history if one.exception is not None],
            worker_ids=[workers.get(i + 1, stored.worker_id) for i in range(stored.attempts)],
        )
        return replace(result, finished_at=stored.updated_at) if result.is_finished else result


def _is_django_task(stored: quorumq.Task) -> bool:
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
