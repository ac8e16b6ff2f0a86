"""`client.workflows`, and the results that a handler receives from its dependencies."""

import uuid
from collections.abc import AsyncIterator, Mapping
from dataclasses import dataclass, replace
from datetime import datetime
from typing import Any, Literal, TypeAlias

from . import _calls
from ._calls import TaskInput, known_task, new_task_of
from ._definition import NewTask, TaskDefinition
from ._errors import FailTask, QuorumQError
from ._handles import AsyncTaskHandle, TaskHandle
from ._io import run_blocking
from ._namespace import Namespace, blocking, blocking_list, items_of, parse, path_of
from ._options import Duration, to_seconds
from ._records import Json, Task, TaskState, data_of
from ._transport import Transport

WorkflowState: TypeAlias = Literal["active", "completed", "failed", "canceled", "expired"]


@dataclass(frozen=True)
class WorkflowSummary:
    """A workflow without its tasks, at the time when it was read."""

    id: str
    state: WorkflowState
    ending: WorkflowState | None
    created_at: datetime
    finished_at: datetime | None
    deadline: datetime | None
    error: str | None
    counts: Mapping[str, int]
    """The number of its `tasks`, and of those that are `completed` and `failed`."""


@dataclass(frozen=True)
class WorkflowMember:
    """A task of a workflow."""

    name: str
    task_id: str
    queue: str
    state: TaskState | Literal["removed"]
    after: tuple[str, ...]
    attempts: int
    started_at: datetime | None
    finished_at: datetime | None
    error: str | None


@dataclass(frozen=True)
class Workflow(WorkflowSummary):
    """A workflow at the time when it was read."""

    tasks: tuple[WorkflowMember, ...]


def _new_tasks(tasks: Mapping[str, TaskInput]) -> dict[str, NewTask[Any]]:
    if not isinstance(tasks, Mapping):
        raise TypeError("tasks: must be a dict with the tasks by name")
    return {name: new_task_of(one) for name, one in tasks.items()}


class _WorkflowHandle[H: (TaskHandle[Any], AsyncTaskHandle[Any])]:
    def __init__(self, transport: Transport, id: str, duplicate: bool, tasks: dict[str, H]) -> None:
        self._transport = transport
        self.id = id
        self.duplicate = duplicate
        """Whether a workflow with this id already existed."""
        self.tasks: Mapping[str, H] = tasks
        """The handles of its tasks, by name."""

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {self.id}>"


class WorkflowHandle(_WorkflowHandle[TaskHandle[Any]]):
    """Refers to a workflow."""

    def get(self) -> Workflow:
        return Workflows(self._transport).get(self.id)

    def cancel(self) -> Workflow:
        return Workflows(self._transport).cancel(self.id)


class AsyncWorkflowHandle(_WorkflowHandle[AsyncTaskHandle[Any]]):
    """Like WorkflowHandle, for asyncio."""

    async def get(self) -> Workflow:
        return await AsyncWorkflows(self._transport).get(self.id)

    async def cancel(self) -> Workflow:
        return await AsyncWorkflows(self._transport).cancel(self.id)


class _Workflows(Namespace):
    async def _send(self, path: str, fields: Json, tasks: Mapping[str, NewTask[Any]]) -> Any:
        members = [{"name": name, **one.member()} for name, one in tasks.items()]
        with self._transport.pipeline.creating("workflow", members) as sent:
            return await self._call("POST", path, {**fields, "tasks": sent})

    async def _create[H: (TaskHandle[Any], AsyncTaskHandle[Any])](
        self,
        kind: type[H],
        given: Mapping[str, TaskInput],
        id: str | None,
        deadline: Duration | None,
        retention: Duration | None,
    ) -> tuple[str, bool, dict[str, H]]:
        """A generated id makes the request safe to repeat."""
        tasks = _new_tasks(given)
        fields: dict[str, Any] = {"id": uuid.uuid4().hex if id is None else id}
        if deadline is not None:
            fields["deadlineSeconds"] = to_seconds("deadline_seconds", deadline)
        if retention is not None:
            fields["retentionSeconds"] = to_seconds("retention_seconds", retention)
        record = await self._send("/workflows", fields, tasks)
        duplicate = id is not None and record.get("duplicate", False)
        ids = {one["name"]: one["taskId"] for one in record["tasks"]}
        handles = {}
        for name, task in tasks.items():
            if name not in ids:
                text = f"id: the workflow {id} already exists, and has no task {name}"
                raise QuorumQError("idempotency_conflict", text)
            created = replace(known_task(task.definition, ids[name]), duplicate=duplicate)
            handles[name] = kind(self._transport, created)
        return record["id"], duplicate, handles


class AsyncWorkflows(_Workflows):
    """`AsyncClient.workflows`. Changes require the role `producer`, but a worker may add tasks."""

    async def create(
        self,
        tasks: Mapping[str, TaskInput],
        *,
        id: str | None = None,
        deadline_seconds: Duration | None = None,
        retention_seconds: Duration | None = None,
    ) -> AsyncWorkflowHandle:
        """See `Workflows.create`."""
        call = self._create(AsyncTaskHandle, tasks, id, deadline_seconds, retention_seconds)
        return AsyncWorkflowHandle(self._transport, *await call)

    async def get(self, id: str) -> Workflow:
        """Reads one workflow with its tasks."""
        return parse(Workflow, await self._call("GET", path_of("/workflows/{}", id)))

    def list(self, state: WorkflowState | None = None) -> AsyncIterator[WorkflowSummary]:
        """Reads all workflows, or those in one state."""
        items = items_of(self._transport, "/workflows", "workflows", state=state)
        return (parse(WorkflowSummary, one) async for one in items)

    async def add_tasks(self, id: str, tasks: Mapping[str, TaskInput]) -> None:
        """Adds tasks to an active workflow. Names that already exist are ignored."""
        await self._send(path_of("/workflows/{}/tasks", id), {}, _new_tasks(tasks))

    async def cancel(self, id: str) -> Workflow:
        """Cancels all unfinished tasks."""
        return parse(Workflow, await self._call("POST", path_of("/workflows/{}/cancel", id)))

    async def retry(self, id: str) -> Workflow:
        """Retries all tasks that did not complete."""
        path = path_of("/workflows/{}/retry", id)
        return parse(Workflow, await self._call("POST", path, is_repeatable=False))


class Workflows(_Workflows):
    """`Client.workflows`. Changes require the role `producer`, but a worker may add tasks."""

    def create(
        self,
        tasks: Mapping[str, TaskInput],
        *,
        id: str | None = None,
        deadline_seconds: Duration | None = None,
        retention_seconds: Duration | None = None,
    ) -> WorkflowHandle:
        """Atomically creates tasks, by name, or returns the workflow that has this id.

        A task waits for those in its definition's `after`, and for those in its own.
        """
        call = self._create(TaskHandle, tasks, id, deadline_seconds, retention_seconds)
        return WorkflowHandle(self._transport, *run_blocking(call))

    get = blocking(AsyncWorkflows.get)
    list = blocking_list(AsyncWorkflows.list)
    add_tasks = blocking(AsyncWorkflows.add_tasks)
    cancel = blocking(AsyncWorkflows.cancel)
    retry = blocking(AsyncWorkflows.retry)


async def read_results(
    transport: Transport, task: Task, after: Mapping[str, TaskDefinition[Any, Any]]
) -> dict[str, Any]:
    """Returns the results of a task's dependencies. Raises FailTask unless all are there."""
    results = {}
    for name, definition in after.items():
        if (outcome := task.results.get(name)) is None:
            raise FailTask(f"results.{name}: missing; the task must follow {name} in a workflow")
        if outcome.state != "completed":
            raise FailTask(f"results.{name}: that task is {outcome.state}")
        if outcome.omitted and outcome.error == "PURGED":
            raise FailTask(f"results.{name}: that task was purged")
        known = known_task(definition, outcome.task_id)
        try:
            if outcome.omitted:
                results[name] = await _calls.result(transport, known, 0)
            else:
                results[name] = known.result_schema.decode(
                    data_of(task.raw["results"][name], "result")
                )
        except ValueError as error:
            raise FailTask(f"results.{name}: invalid {error}") from None
    return results
