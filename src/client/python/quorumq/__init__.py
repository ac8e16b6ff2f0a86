"""The Python client of QuorumQ. It is documented in src/docs/reference/python.md."""

from ._client import AsyncClient, AsyncTaskHandle, AsyncTasks, Client, TaskHandle, Tasks
from ._context import Context
from ._definition import NewTask, TaskDefinition, define_task, task
from ._errors import (
    BatchError,
    FailTask,
    PostponeTask,
    QuorumQError,
    RemoteError,
    RetryTask,
    TaskAborted,
    TaskFailedError,
)
from ._io import Tls
from ._options import Duration, EnqueueOptions, WorkerOptions
from ._records import Attempt, ExceptionInfo, Outcome, Task, TaskState
from ._worker import AsyncWorker, Worker

__all__ = [
    "AsyncClient",
    "AsyncTaskHandle",
    "AsyncTasks",
    "AsyncWorker",
    "Attempt",
    "BatchError",
    "Client",
    "Context",
    "Duration",
    "EnqueueOptions",
    "ExceptionInfo",
    "FailTask",
    "NewTask",
    "Outcome",
    "PostponeTask",
    "QuorumQError",
    "RemoteError",
    "RetryTask",
    "Task",
    "TaskAborted",
    "TaskDefinition",
    "TaskFailedError",
    "TaskHandle",
    "TaskState",
    "Tasks",
    "Tls",
    "Worker",
    "WorkerOptions",
    "define_task",
    "task",
]
