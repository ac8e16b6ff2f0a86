"""Tells whether the threads or asyncio tasks of a handler do anything but wait for steps.

asyncio has no public interface for what a task awaits, so this reads its private attributes. What
it does not recognize counts as work, which only makes a suspension tentative.
"""

import asyncio
import contextvars
import gc
import inspect
import threading
from collections.abc import Collection, Iterable, Iterator
from traceback import walk_stack
from types import CoroutineType, MethodType
from typing import Any, Protocol, TypeAlias

from ._context import AttemptState, current_attempt, current_step
from ._errors import TaskSuspended
from ._step_log import Call

Waiter: TypeAlias = asyncio.Future[Any]

# Iterations of an event loop in which a result passes through nested tasks, `gather` and `wait`.
_TURNS = 16
# How long a thread gets to react to an outcome, and to call its next step.
_REACTION_SECONDS = 0.005
_QUIET_SECONDS = 0.1


class Branches(Protocol):
    @property
    def is_async(self) -> bool:
        """If so, all branches are known. A thread is known only once it calls a step."""

    @property
    def quiet_seconds(self) -> float:
        """How long the handler must have been idle before a suspension."""

    @property
    def are_racing(self) -> bool:
        """Whether a branch waits for the first of several others."""

    @property
    def are_gathered(self) -> bool:
        """Whether a `gather` that has raised has left a branch running."""

    def end_gathered(self) -> bool:
        """Adds such branches to the abandoned ones, and returns whether there are any."""

    def abandoned(self) -> Collection[object]:
        """The tasks that only abandoned branches await, including their own."""

    @property
    def is_group_aborting(self) -> bool:
        """Whether a TaskGroup is canceling its tasks."""

    def note(self, call: Call) -> None:
        """Called when the handler waits for a step."""

    async def react(self) -> None:
        """Returns when the handler has had the opportunity to react to the last event."""

    def are_idle(self, calls: Iterable[Call], waiters: Collection[Waiter]) -> bool:
        """Whether every known branch waits for these calls or futures, and nothing else."""

    def have_timeout(self, waiters: Collection[Waiter]) -> bool:
        """Whether a timeout of asyncio applies to one of these futures."""

    def unwind(self, waiters: Collection[Waiter]) -> None:
        """Called just before these futures raise TaskSuspended."""


class Threads:
    is_async = False
    are_racing = False
    are_gathered = False
    is_group_aborting = False

    def __init__(self, root: int) -> None:
        self.root = root
        self.quiet_seconds = 0.0

    def end_gathered(self) -> bool:
        return False

    def abandoned(self) -> Collection[object]:
        return ()

    def note(self, call: Call) -> None:
        if call.thread != self.root:
            self.quiet_seconds = _QUIET_SECONDS

    async def react(self) -> None:
        if self.quiet_seconds > 0:
            await asyncio.sleep(_REACTION_SECONDS)

    def are_idle(self, calls: Iterable[Call], waiters: Collection[Waiter]) -> bool:
        return all(call.thread == self.root for call in calls if call.is_awaited)

    def have_timeout(self, waiters: Collection[Waiter]) -> bool:
        return False

    def unwind(self, waiters: Collection[Waiter]) -> None:
        pass

    @property
    def is_in_branch(self) -> bool:
        return threading.get_ident() != self.root


class Tasks:
    is_async = True
    quiet_seconds = 0.0

    def __init__(self, root: asyncio.Task[None], state: AttemptState) -> None:
        self._root = root
        self._state = state
        self._abandoned: set[Waiter] = set()

    def note(self, call: Call) -> None:
        call.task = asyncio.current_task()

    async def react(self) -> None:
        for _ in range(_TURNS):
            await asyncio.sleep(0)

    def are_idle(self, calls: Iterable[Call], waiters: Collection[Waiter]) -> bool:
        ends = (one for one, parts in _walk(self._tasks()) if parts is None)
        return all(one in waiters for one in ends) and not self._has_timer()

    def have_timeout(self, waiters: Collection[Waiter]) -> bool:
        if self._has_timer() is False:
            return False
        timed = [task for task in self._tasks() if _has_timeout(task)]
        return any(one in waiters for one, _ in _walk(timed))

    def unwind(self, waiters: Collection[Waiter]) -> None:
        """Also raises in `gather` and `wait`, which would return the suspension as an outcome."""
        needed = {one for one, _ in _walk([self._root])}
        for task in self._tasks():
            task.add_done_callback(_retrieve)
            waiter = _waiter_of(task)
            if waiter is None:
                continue
            module, function = _place_of(task)
            members = getattr(waiter, "_children", ())
            if (module, function) == ("asyncio.tasks", "_wait"):
                members = _locals_of(task).get("fs", ())
            for member in members:
                member.add_done_callback(_retrieve)
            if members:
                is_stuck = any(one in waiters for one, _ in _walk([task]))
            else:
                is_stuck = task in needed and module in ("asyncio.locks", "asyncio.queues")
            if is_stuck:
                waiter.set_exception(TaskSuspended())

    @property
    def are_racing(self) -> bool:
        waits = (one for one in self._tasks() if _place_of(one) == ("asyncio.tasks", "_wait"))
        return any(_locals_of(one).get("return_when") == asyncio.FIRST_COMPLETED for one in waits)

    @property
    def are_gathered(self) -> bool:
        return any(_is_left_by_gather(one) for one in self._tasks() if one is not self._root)

    def end_gathered(self) -> bool:
        # Unlike `_tasks`, these include the branches whose steps are running.
        tasks = asyncio.all_tasks()
        own = (one for one in tasks if one.get_context().get(current_attempt) is self._state)
        self._abandoned = set(filter(_is_left_by_gather, own))
        return bool(self._abandoned)

    def abandoned(self) -> Collection[object]:
        left = {one for one, _ in _walk(self._abandoned)}
        return left and left - {one for one, _ in _walk([self._root])}

    @property
    def is_group_aborting(self) -> bool:
        tasks = [asyncio.current_task(), *self._tasks()]
        callbacks = (one for task in tasks for one, _ in getattr(task, "_callbacks", None) or ())
        values = [getattr(one, "__self__", None) for one in callbacks]
        values += (one for frame, _ in walk_stack(None) for one in frame.f_locals.values())
        groups = (one for one in values if issubclass(type(one), asyncio.TaskGroup))
        return any(getattr(one, "_aborting", False) for one in groups)

    def _tasks(self) -> list[asyncio.Task[Any]]:
        return [one for one in asyncio.all_tasks() if self._owns(one.get_context())]

    def _has_timer(self) -> bool | None:
        """None if the event loop does not tell, like uvloop."""
        timers = getattr(self._root.get_loop(), "_scheduled", None)
        if timers is None:
            return None
        return any(not one.cancelled() and self._owns(one._context) for one in timers)

    def _owns(self, context: contextvars.Context) -> bool:
        """What the function of a step starts, such as a pool of connections, is not a branch."""
        step = context.get(current_step)
        is_in_step = step is not None and step.state is self._state
        return context.get(current_attempt) is self._state and not is_in_step


def _retrieve(future: Waiter) -> None:
    """Keeps asyncio from logging an exception that only the next execution will look at."""
    if not future.cancelled():
        future.exception()


def _is_left_by_gather(future: Waiter) -> bool:
    """Also if that `gather` is itself a member of one that has raised."""
    callbacks = (one for one, _ in getattr(future, "_callbacks", None) or ())
    gathers = (one for one in callbacks if getattr(one, "__qualname__", "").startswith("gather."))
    outers = (inspect.getclosurevars(one).nonlocals.get("outer") for one in gathers)
    return any(one is None or one.done() or _is_left_by_gather(one) for one in outers)


def _walk(roots: Iterable[Waiter]) -> Iterator[tuple[Waiter, Iterable[Waiter] | None]]:
    """Yields the pending futures on which these depend, each with those that it awaits."""
    stack, seen = list(roots), set()
    while stack:
        future = stack.pop()
        if future not in seen and not future.done():
            seen.add(future)
            parts = _parts_of(future)
            yield future, parts
            stack.extend(parts or ())


def _parts_of(future: Waiter) -> Iterable[Waiter] | None:
    """None for a task that is about to run, and a future that anything could resolve."""
    parts: Iterable[Waiter] | None
    if not isinstance(future, asyncio.Task):
        parts = getattr(future, "_children", None)  # gather
    elif (waiter := _waiter_of(future)) is None:
        parts = None
    else:
        match _place_of(future):
            case "asyncio.tasks", "_wait":
                parts = _locals_of(future).get("fs")
            case "asyncio.taskgroups", _:
                parts = getattr(_locals_of(future).get("self"), "_tasks", None)
            case _:
                parts = [waiter]
    return [one for one in parts or () if not one.done()] or None


def _waiter_of(task: asyncio.Task[Any]) -> Waiter | None:
    waiter = getattr(task, "_fut_waiter", None)
    return None if waiter is None or waiter.done() else waiter


def _coroutines_of(task: asyncio.Task[Any]) -> list[Any]:
    """From the outermost."""
    chain, coroutine = [], task.get_coro()
    while isinstance(coroutine, CoroutineType):
        chain.append(coroutine)
        coroutine = coroutine.cr_await  # type: ignore[assignment,unused-ignore]
    return chain


def _place_of(task: asyncio.Task[Any]) -> tuple[str, str]:
    """The module and the function in which a task waits."""
    for coroutine in _coroutines_of(task)[-1:]:
        return coroutine.cr_frame.f_globals.get("__name__", ""), coroutine.cr_code.co_name
    return "", ""


def _locals_of(task: asyncio.Task[Any]) -> Any:
    return _coroutines_of(task)[-1].cr_frame.f_locals


def _has_timeout(task: asyncio.Task[Any]) -> bool:
    is_in_wait = _place_of(task) in (("asyncio.tasks", "_wait"), ("asyncio.tasks", "wait_for"))
    if is_in_wait and _locals_of(task).get("timeout") is not None:
        return True
    # Only the stack of a coroutine refers to the context managers that it has entered.
    for value in gc.get_referents(*_coroutines_of(task)):
        manager = value.__self__ if type(value) is MethodType else value
        is_timeout = type(manager).__module__ == "asyncio.timeouts"
        if is_timeout and getattr(manager, "_timeout_handler", None) is not None:
            return True
    return False
