"""Task definitions: a queue with the types of its payload and result, options and a handler."""

import copy
import inspect
import re
from annotationlib import Format
from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass
from functools import cached_property
from types import SimpleNamespace
from typing import Any, Protocol, Unpack, get_type_hints, overload

from ._context import AsyncContext, Context
from ._declaration import NOTHING, Declaration, DefinitionOptions, TaskBefore
from ._errors import TaskFailedError
from ._options import EnqueueOptions
from ._schema import Schema

_QUEUE_NAME = re.compile(r"[A-Za-z0-9._:-]{1,128}")
_CONTEXT_TYPE = re.compile(r"\b(Async)?Context\b")


class Signals:
    """The signals that a definition declares, with the types of their payloads."""

    def __init__(self, types: Mapping[str, Any]) -> None:
        self._types = dict(types)
        self._schemas: dict[str, Schema] = {}

    def schema(self, name: str) -> Schema:
        """Raises ValueError for a signal that is not declared."""
        if name not in self._types:
            raise ValueError(f"the definition's signals do not include {name!r}")
        if name not in self._schemas:
            self._schemas[name] = Schema(f"signals.{name}", self._types[name])
        return self._schemas[name]


@dataclass(frozen=True)
class Hooks:
    """The functions of a definition that clean up."""

    on_cancel: Callable[[Any, Any], object] | None = None
    on_failure: Callable[[Any, Any, TaskFailedError], object] | None = None

    def check(self, handler: Callable[..., Any]) -> None:
        for name, count in (("on_cancel", 2), ("on_failure", 3)):
            if (hook := getattr(self, name)) is None:
                continue
            arguments = ("payload", "context", "error")[:count]
            try:
                signature_of(hook).bind(*arguments)
            except TypeError:
                raise TypeError(f"{name}: must take ({', '.join(arguments)})") from None
            if inspect.iscoroutinefunction(hook) != inspect.iscoroutinefunction(handler):
                raise TypeError(f"{name}: must be async if the handler is, and only then")


@dataclass(frozen=True)
class NewTask[R = Any]:
    """A validated task for `enqueue_many`, a schedule or a workflow, from `with_`."""

    fields: Mapping[str, Any]
    result_schema: Schema
    signals: Signals | None
    definition: TaskDefinition[Any, R]
    has_own_key: bool
    """Whether its idempotency key comes from the call."""
    payload_pattern: Any = None
    """See `Encoded.pattern`."""

    def member(self) -> dict[str, Any]:
        """Its fields for a step, schedule or workflow, which need no key of the definition."""
        return {k: v for k, v in self.fields.items() if k != "idempotencyKey" or self.has_own_key}

    def check_independent(self) -> None:
        for name in self.fields.get("after", ()):
            queue = self.definition.name
            raise ValueError(f"{queue}: runs after {name}, so it must be part of a workflow")


class TaskDefinition[P = Any, R = Any]:
    """A kind of task with payload type P and result type R. See `task` and `define_task`."""

    def __init__(
        self,
        name: str,
        types: Callable[[], tuple[Any, Any]] = lambda: (Any, Any),
        declaration: Declaration = NOTHING,
        options_of: Callable[[P], EnqueueOptions] | None = None,
        handler: Callable[..., Any] | None = None,
        signals: Mapping[str, Any] | None = None,
    ) -> None:
        check_queue_name(name)
        self.name = name
        """The name of its queue."""
        self.handler = handler
        """The undecorated function, or None if only producers use the definition."""
        self.signals = None if signals is None else Signals(signals)
        self.hooks: Hooks | None = None
        self._types = types
        self.declaration = declaration
        self._options_of = options_of

    def __repr__(self) -> str:
        return f"<TaskDefinition {self.name}>"

    @cached_property
    def schemas(self) -> tuple[Schema, Schema]:
        """Of the payload and the result. Built on first use, after forward references resolve."""
        payload, result = self._types()
        return Schema("payload", payload), Schema("result", result)

    def with_(
        self, payload: P, *, after: Sequence[TaskBefore] = (), **options: Unpack[EnqueueOptions]
    ) -> NewTask[R]:
        """Describes one task. Raises TypeError for an unknown option, ValueError for a value.

        `after` adds dependencies in a workflow.
        """
        payload_schema, result_schema = self.schemas
        encoded = payload_schema.encoded(payload)
        derived = self._options_of(payload_schema.decode(encoded.data)) if self._options_of else {}
        fields = {"queue": self.name, "payload": encoded.data}
        fields |= self.declaration.fields_of(derived, options, after)
        has_own_key = options.get("idempotency_key") is not None
        return NewTask(fields, result_schema, self.signals, self, has_own_key, encoded.pattern)

    def implement(
        self,
        handler: Callable[[P], R | Awaitable[R]] | Callable[[P, Any], R | Awaitable[R]],
        *,
        on_cancel: Callable[[Any, Any], object] | None = None,
        on_failure: Callable[[Any, Any, TaskFailedError], object] | None = None,
    ) -> TaskDefinition[P, R]:
        """Returns the same definition with a handler, whose annotations supply missing types."""

        def types() -> tuple[Any, Any]:
            payload, result = self._types()
            own = _annotated_types(handler) if payload is Any or result is Any else (Any, Any)
            return own[0] if payload is Any else payload, own[1] if result is Any else result

        takes_context(handler)
        implemented = copy.copy(self)
        vars(implemented).pop("schemas", None)
        implemented.handler, implemented._types = handler, types
        if on_cancel or on_failure:
            implemented.hooks = Hooks(on_cancel, on_failure)
            implemented.hooks.check(handler)
        return implemented


def check_queue_name(name: object) -> None:
    if not isinstance(name, str):
        raise TypeError(f'expected the name of a queue, such as "mail", not {name!r}')
    if not _QUEUE_NAME.fullmatch(name):
        raise ValueError(f"queue: must have 1 to 128 letters, digits or ._:-, not {name!r}")


def signature_of(function: Callable[..., Any]) -> inspect.Signature:
    """Leaves annotations unresolved that name a later type, or one that only mypy imports."""
    return inspect.signature(function, annotation_format=Format.FORWARDREF)


def takes_context(handler: Callable[..., Any]) -> bool:
    """Raises TypeError unless the handler accepts (payload) or (payload, context)."""
    signature = signature_of(handler)
    for arguments in (("payload", "context"), ("payload",)):
        try:
            signature.bind(*arguments)
        except TypeError:
            continue
        return len(arguments) == 2 and _is_for_context(list(signature.parameters.values())[:2][-1])
    raise TypeError(f"a handler takes (payload) or (payload, context), not {signature}")


def _is_for_context(parameter: inspect.Parameter) -> bool:
    """A parameter with a default, as in `dry_run=False`, gets it only if it asks for it."""
    if parameter.default is parameter.empty:
        return True
    if parameter.annotation is parameter.empty:
        return parameter.name in ("context", "ctx")
    return _CONTEXT_TYPE.search(str(parameter.annotation)) is not None


def _annotated_types(handler: Callable[..., Any]) -> tuple[Any, Any]:
    """Resolves only these two annotations: others may name types that only mypy imports."""
    signature = signature_of(handler)
    first = next(iter(signature.parameters.values()))
    given = {"payload": first.annotation, "result": signature.return_annotation}
    annotations = {name: one for name, one in given.items() if one is not first.empty}
    holder = SimpleNamespace(__annotations__=annotations)
    scope = getattr(inspect.unwrap(handler), "__globals__", {})
    try:
        hints = get_type_hints(holder, scope, include_extras=True)
    except NameError as error:
        subject = getattr(handler, "__qualname__", "a handler")
        rule = "the types of its payload and result are needed to validate them"
        raise TypeError(f"{subject}: {error}; {rule}, so import them at run time") from error
    return hints.get("payload", Any), hints.get("result", Any)


class _Decorator(Protocol):
    @overload
    def __call__[P = Any, R = Any](
        self, handler: Callable[[P, AsyncContext], Awaitable[R]], /
    ) -> TaskDefinition[P, R]: ...
    @overload
    def __call__[P = Any, R = Any](
        self, handler: Callable[[P], Awaitable[R]], /
    ) -> TaskDefinition[P, R]: ...
    @overload
    def __call__[P = Any, R = Any](
        self, handler: Callable[[P, Context], R], /
    ) -> TaskDefinition[P, R]: ...
    @overload
    def __call__[P = Any, R = Any](self, handler: Callable[[P], R], /) -> TaskDefinition[P, R]: ...


def task(
    name: str,
    *,
    options: Callable[[Any], EnqueueOptions] | None = None,
    signals: Mapping[str, Any] | None = None,
    on_cancel: Callable[[Any, Any], object] | None = None,
    on_failure: Callable[[Any, Any, TaskFailedError], object] | None = None,
    **defaults: Unpack[DefinitionOptions],
) -> _Decorator:
    """Defines the tasks of the queue `name` by their handler.

    The handler's annotations are the types of the payload and the result. `options` computes
    options from a payload. They override `defaults`, and the options of a call override both.
    Workers publish `queue`, `limit`, `schedules` and the options that a queue can provide.

    `signals` has the type of each signal's payload, by name. `on_cancel(payload, context)` and
    `on_failure(payload, context, error)` run durably before a task that has started ends that way.
    """
    contract = define_task(name, options=options, signals=signals, **defaults)

    def define(handler: Callable[..., Any], /) -> TaskDefinition[Any, Any]:
        return contract.implement(handler, on_cancel=on_cancel, on_failure=on_failure)

    return define


def define_task[P = Any, R = Any](
    name: str,
    *,
    payload: type[P] | None = None,
    result: type[R] | None = None,
    options: Callable[[P], EnqueueOptions] | None = None,
    signals: Mapping[str, Any] | None = None,
    **defaults: Unpack[DefinitionOptions],
) -> TaskDefinition[P, R]:
    """Like `task`, without a handler: for producers, and for a worker to `implement`."""
    return TaskDefinition(
        name,
        lambda: (payload or Any, result or Any),
        Declaration(defaults),
        options,
        signals=signals,
    )
