"""What a definition declares. The server applies it to the tasks of every producer."""

from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Any, Literal, TypeAlias, TypedDict

from ._options import EnqueueOptions, camel_case, check_names, encode_options
from ._settings import (
    DeclaredLimit,
    DeclaredQueue,
    DeclaredSchedule,
    QueueDefaults,
    ScheduleOptions,
    encode_settings,
)

if TYPE_CHECKING:
    from ._definition import TaskDefinition

_QUEUE_DEFAULTS = [camel_case(name) for name in QueueDefaults.__annotations__]


class DefinitionOptions(EnqueueOptions, total=False):
    """The options of a definition's tasks, and what it declares besides."""

    queue: DeclaredQueue
    limit: DeclaredLimit | Sequence[DeclaredLimit]
    schedules: Mapping[str, DeclaredSchedule]
    after: "Mapping[str, TaskDefinition[Any, Any]]"  # noqa: UP037 (read before that class exists)
    """The definitions whose results the handler needs, by their names in the workflow."""


class Dependency(TypedDict):
    name: str
    on_failure: Literal["cancel", "run", "fail"]
    """`cancel` the dependent task, `run` it anyway, or `fail` the workflow."""


TaskBefore: TypeAlias = str | Dependency


class Run:
    """A declared schedule: when it runs, and the payload and options of its tasks."""

    def __init__(self, given: Mapping[str, Any], options: Mapping[str, Any] | None = None) -> None:
        check_names(given, DeclaredSchedule.__annotations__)
        timing = dict(given)
        self.payload = timing.pop("payload", {})
        self.timing = encode_settings(ScheduleOptions, timing)
        self.options = options or {}


class Declaration:
    """Raises TypeError for an unknown option, and ValueError for a malformed value."""

    def __init__(self, given: Mapping[str, Any]) -> None:
        check_names(given, DefinitionOptions.__annotations__)
        options = {name: one for name, one in given.items() if one is not None}
        for name in options:
            if callable(options[name]):
                raise TypeError(f"{name}: must be a constant; `options` takes a function")
        queue = encode_settings(DeclaredQueue, options.pop("queue", {}))
        limit = options.pop("limit", ())
        limits = [limit] if isinstance(limit, Mapping) else limit
        self.limits = [encode_settings(DeclaredLimit, one) for one in limits]
        self.runs = {name: Run(one) for name, one in options.pop("schedules", {}).items()}
        self.after: Mapping[str, TaskDefinition[Any, Any]] = options.pop("after", {})
        self._fields = encode_options(options)
        self._defaults = [name for name in _QUEUE_DEFAULTS if name in self._fields]
        self.settings = {name: self._fields[name] for name in self._defaults} | queue

    def fields_of(
        self, derived: Mapping[str, object], own: Mapping[str, object], after: Sequence[TaskBefore]
    ) -> dict[str, Any]:
        """Returns the request fields of a task, given its computed options and those of the call.

        What the queue can provide is marked as a default, so that a newer definition and an
        operator's override take precedence.
        """
        for name in derived.keys() & QueueDefaults.__annotations__.keys():
            if derived[name] is not None:
                rule = "must be a constant, so that it holds for every producer"
                raise ValueError(f"options: {name} {rule}; pass it to the definition or to enqueue")
        called = encode_options(own)
        fields = self._fields | encode_options(derived) | called
        if "delaySeconds" in called and "runAt" not in called:
            fields.pop("runAt", None)
        defaults = [name for name in self._defaults if name not in called]
        if "maxAttempts" in defaults:
            defaults.remove("maxAttempts")
            fields["defaultMaxAttempts"] = fields.pop("maxAttempts")
        if defaults:
            fields["defaults"] = defaults
        if after or self.after:
            fields["after"] = self._edges(after)
        return fields

    def _edges(self, after: Sequence[TaskBefore]) -> list[str]:
        if isinstance(after, str | Mapping):
            raise TypeError(f"after: must be a list, such as [{after!r}]")
        edges = {name: name for name in self.after}
        for edge in after:
            if isinstance(edge, str):
                edges[edge] = edge
                continue
            check_names(edge, Dependency.__annotations__)
            name, action = edge["name"], edge.get("on_failure", "cancel")
            if action == "run" and name in self.after:
                reason = f"the handler needs the result of {name}"
                raise ValueError(f"after: on_failure cannot be run, since {reason}")
            edges[name] = f"{name}={action}"
        return list(edges.values())


NOTHING = Declaration({})
"""That of a queue which is known only by its name. It is never published."""
