"""The options of a Django task, and the definition of the queue that it shares with others."""

import bisect
from collections.abc import Mapping
from dataclasses import dataclass, field, fields, replace
from functools import cache
from typing import Any

from django.apps import apps
from django.tasks import Task
from django.tasks.exceptions import InvalidTask
from django.utils.json import normalize_json
from django.utils.module_loading import autodiscover_modules

from quorumq import TaskDefinition, define_task
from quorumq._declaration import Run
from quorumq._options import encode_options
from quorumq._settings import QueueDefaults

# The lowest Django priority of each QuorumQ priority from 1 to 9. Most programs use small numbers.
_PRIORITY_BOUNDS = (-50, -10, -1, 0, 1, 2, 10, 50, 100)

# The tasks that declare something for their queue, by their paths.
_declaring: dict[str, QuorumQTask] = {}


@dataclass(frozen=True, kw_only=True, init=False)
class QuorumQTask(Task):
    """Django's `@task` passes its further arguments to this class."""

    options: Mapping[str, Any] = field(compare=False)
    """The EnqueueOptions of the decorator and of `using`."""
    declared: Mapping[str, Any] = field(compare=False)
    """Its `queue`, `limit` and `schedules`."""

    def __init__(self, **given: Any) -> None:
        base = {one.name: given.pop(one.name) for one in fields(Task) if one.name in given}
        declared = {
            name: given.pop(name) for name in ("queue", "limit", "schedules") if name in given
        }
        object.__setattr__(self, "declared", given.pop("declared", declared))
        object.__setattr__(self, "options", {**given.pop("options", {}), **given})
        if "run_at" in self.options:
            raise TypeError("unknown option 'run_at'; did you mean 'run_after'?")
        encode_options(self.options)
        Task.__init__(self, **base)
        if declared:
            self._check_module()
            _declaring[self.module_path] = self

    def _check_module(self) -> None:
        if not any(
            self.module_path.startswith(f"{one.name}.tasks.") for one in apps.get_app_configs()
        ):
            place = "in the module `tasks` of an installed app, where the worker looks for it"
            raise InvalidTask(f"A task with {' and '.join(self.declared)} must be defined {place}.")

    def using(self, **changes: Any) -> QuorumQTask:
        """Also takes the options of QuorumQ, such as `idempotency_key`."""
        known = ("priority", "queue_name", "run_after", "backend")
        task: QuorumQTask = Task.using(self, **{one: changes.pop(one, None) for one in known})
        own = {name: one for name, one in changes.items() if one is not None}
        return replace(task, options={**self.options, **own}) if own else task


def payload_of(task: Task, args: Any, kwargs: Any) -> dict[str, Any]:
    return {
        "task": task.module_path,
        "args": normalize_json(args),
        "kwargs": normalize_json(kwargs),
        "priority": task.priority,
        "runAfter": task.run_after and task.run_after.isoformat(),
    }


def options_of(task: Task) -> dict[str, Any]:
    # A task of another backend has no options.
    options = getattr(task, "options", {})
    return {**options, "priority": bisect.bisect(_PRIORITY_BOUNDS, task.priority)}


@cache
def discover_tasks() -> None:
    autodiscover_modules("tasks")


def definition_of(backend: str, queue: str, options: Mapping[str, Any]) -> TaskDefinition[Any, Any]:
    """Combines the backend's options with what the tasks of a queue declare."""
    discover_tasks()
    tasks = [
        one for one in _declaring.values() if (one.backend, one.queue_name) == (backend, queue)
    ]
    settings = dict(_agreed(tasks, "queue") or {})
    defaults = {one: settings.pop(one) for one in QueueDefaults.__annotations__ if one in settings}
    given: dict[str, Any] = {"queue": settings, "limit": _agreed(tasks, "limit")}
    definition = define_task(queue, **{**options, **defaults, **given})
    runs = definition.declaration.runs
    for task in tasks:
        for key, schedule in task.declared.get("schedules", {}).items():
            if (name := f"{task.name}:{key}") in runs:
                raise InvalidTask(f"Two tasks of the queue {queue} declare the schedule {name}.")
            timing = dict(schedule)
            if "payload" in timing:
                raise InvalidTask(f"The schedule {name} takes args and kwargs, not a payload.")
            payload = payload_of(task, timing.pop("args", []), timing.pop("kwargs", {}))
            runs[name] = Run({**timing, "payload": payload}, options_of(task))
    return definition


def _agreed(tasks: list[QuorumQTask], name: str) -> Any:
    declaring = [one for one in tasks if name in one.declared]
    for other in declaring[1:]:
        if other.declared[name] != declaring[0].declared[name]:
            both = f"{declaring[0].module_path} and {other.module_path}"
            raise InvalidTask(
                f"{both} share a queue but differ in `{name}`: separate their queues."
            )
    return declaring[0].declared[name] if declaring else None
