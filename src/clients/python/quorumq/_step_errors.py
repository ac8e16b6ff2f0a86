"""The exceptions that steps raise.

A failed step raises an exception that is restored from what was stored, also the first time, so
that the handler takes the same branch in every execution. Restoring imports no module, and calls
no `__init__`.
"""

import math
import re
import sys
import traceback
from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass
from types import MemberDescriptorType, SimpleNamespace
from typing import Any, TypeVar

from ._context import printable
from ._records import Json

E = TypeVar("E", bound=BaseException)

# Errors of HTTP clients carry their whole request, and whoever reads the task sees its steps.
_SECRET = re.compile(
    r"^_*(config|request|auth|(proxy-)?authorization)$|passw|secret|cookie|api[-_]?key|token$", re.I
)
_DEPTH = 5
_CLASSES = 8
# The server stores 32 KiB, and a character takes at most six bytes as JSON.
_CHARS = 4096
_CHAIN = 100
_ORIGIN = "__quorumq_origin__"
_STAND_IN = "__quorumq_stand_in__"
_ABSENT: Any = object()


@dataclass(frozen=True)
class Origin:
    """The step whose stored outcome an exception is."""

    name: str = ""
    """Empty for the reason of a cleanup, and for a mistake of the handler."""
    is_cleanup: bool = False
    is_out_of_attempts: bool = False
    """False for a step that has raised FailTask, and for a child."""
    stack: str = ""
    """The traceback of the original."""


def with_origin(error: E, origin: Origin) -> E:
    vars(error)[_ORIGIN] = origin
    return error


def own_origin(error: BaseException) -> Origin | None:
    return vars(error).get(_ORIGIN)


def origin_of(error: BaseException) -> Origin | None:
    """Also searches explicit causes and groups, in which a failed cleanup counts most."""
    chain, origins = [error], []
    for one in chain:
        if (origin := own_origin(one)) is not None:
            origins.append(origin)
        elif len(chain) < _CHAIN:
            chain += [inner for inner in (one.__cause__, *_members_of(one)) if inner is not None]
    return max(origins, key=lambda origin: origin.is_cleanup, default=None)


def _is_group(kind: type) -> bool:
    return any(one.__name__ == "BaseExceptionGroup" for one in kind.__mro__)


def _members_of(error: Any) -> tuple[BaseException, ...]:
    return tuple(error.exceptions) if _is_group(type(error)) else ()


def _text_of(error: BaseException) -> str | None:
    try:
        return printable(str(error))
    except Exception:
        return None


def _path_of(kind: type) -> str:
    return f"{kind.__module__}:{kind.__qualname__}"


def error_data_of(error: BaseException) -> Json:
    """Returns the `errorData` of a step. It has the members that the TypeScript client writes."""
    return _Copier().error(error, 0)


class _Copier:
    """Copies what fits into a budget."""

    def __init__(self) -> None:
        self._left = _CHARS

    def error(self, error: BaseException, depth: int) -> Json:
        kinds = [one for one in type(error).__mro__ if issubclass(one, Exception)]
        classes = [printable(_path_of(one))[:200] for one in kinds[:_CLASSES]]
        message = (_text_of(error) or "")[: max(self._left // 2, 0)]
        self._left -= len(message) + len("".join(classes)) + 64
        data = {"classes": classes, "name": type(error).__name__[:100], "message": message}
        attributes = dict(_attributes_of(error))
        properties = self._members(attributes.items(), 0)
        args = [self._value(one, 1) for one in error.args[:_CHAIN]]
        # Such as the response of an HTTP client, for its status.
        objects = {
            name: self._members(_public(vars(value)), _DEPTH - 1)
            for name, value in attributes.items()
            if name not in properties and hasattr(value, "__dict__") and self._admits(name)
        }
        more: dict[str, Any] = {"properties": properties, "objects": objects}
        more["args"] = [None if one is _ABSENT else one for one in args]
        if depth < _DEPTH:
            if error.__cause__ is not None and self._left > 0:
                more["cause"] = self.error(error.__cause__, depth + 1)
            members = enumerate(_members_of(error))
            more["errors"] = [
                self.error(one, depth + 1) for i, one in members if i == 0 or self._left > 0
            ]
        return data | {name: value for name, value in more.items() if value}

    def _admits(self, name: object) -> bool:
        if not isinstance(name, str) or len(name) >= self._left or _SECRET.search(name):
            return False
        self._left -= len(name) + 1
        return printable(name) == name

    def _members(self, items: Iterable[tuple[Any, Any]], depth: int) -> Json:
        """Small members come first, so that a large body does not displace a status code."""

        def size(item: tuple[Any, Any]) -> int:
            value = item[1]
            is_nested = isinstance(value, Mapping | list | tuple)
            return 1000 if is_nested else len(value) if isinstance(value, str) else 0

        given = list(items)
        copies = {
            name: self._value(value, depth + 1)
            for name, value in sorted(given, key=size)
            if self._admits(name)
        }
        return {name: copies[name] for name, _ in given if copies.get(name, _ABSENT) is not _ABSENT}

    def _value(self, value: Any, depth: int) -> Any:
        if isinstance(value, str):
            text = printable(value)
            if len(text) > self._left:
                return _ABSENT
            self._left -= len(text) + 1
            return text
        self._left -= 4
        if value is None or (isinstance(value, int | float) and abs(value) < 2**64):
            return value if value is None or math.isfinite(value) else _ABSENT
        if depth >= _DEPTH or self._left <= 0:
            return _ABSENT
        if isinstance(value, dict):
            return self._members(value.items(), depth)
        if isinstance(value, list | tuple):
            items = [self._value(one, depth + 1) for one in value if self._left > 0]
            return [None if one is _ABSENT else one for one in items]
        return _ABSENT


def _public(attributes: Mapping[str, Any]) -> Iterator[tuple[str, Any]]:
    return ((name, value) for name, value in attributes.items() if not name.startswith("_"))


def _attributes_of(error: BaseException) -> Iterator[tuple[str, Any]]:
    """Includes slots, such as the `errno` of an OSError."""
    yield from ((name, one) for name, one in vars(error).items() if not name.startswith("__"))
    for kind in type(error).__mro__:
        for name, slot in _public(vars(kind)):
            is_slot = isinstance(slot, MemberDescriptorType) and name not in ("exceptions", "obj")
            if is_slot and (value := getattr(error, name, None)) is not None:
                yield name, value


def restore_error(data: Any, text: str = "") -> Exception:
    """Returns an instance of the stored class, or else of its nearest base that is loaded."""
    data = data if isinstance(data, dict) and "classes" in data else {"message": text}
    message = data.get("message", "")
    error = Exception(message)
    for kind in filter(None, map(_class_at, data.get("classes", ()))):
        with suppress(Exception):
            error = _instantiate(kind, data)
            if not (_text_of(error) or "").startswith(message):
                # Its `__str__` needs something that was not stored.
                names = {"__module__": kind.__module__, "__qualname__": kind.__qualname__}
                members = names | {"__str__": lambda _: message, _STAND_IN: True}
                error = _instantiate(type(kind.__name__, (kind,), members), data)
            break
    if "cause" in data:
        # A dataclass may be frozen.
        object.__setattr__(error, "__cause__", restore_error(data["cause"]))
    return error


def _instantiate(kind: type[Exception], data: Json) -> Exception:
    properties, args = data.get("properties", {}), data.get("args", ())
    if _is_group(kind):
        args = properties.get("message", ""), [restore_error(one) for one in data["errors"]]
    error = kind.__new__(kind, *args) if _is_group(kind) else kind.__new__(kind)
    object.__setattr__(error, "args", tuple(args))
    objects = {name: SimpleNamespace(**one) for name, one in data.get("objects", {}).items()}
    for name, value in (properties | objects).items():
        if not name.startswith("__"):
            with suppress(AttributeError, TypeError):  # It is read-only.
                object.__setattr__(error, name, value)
    return error


def _class_at(path: str) -> type[Exception] | None:
    module, _, qualified_name = path.partition(":")
    found: Any = sys.modules.get(module)
    if found is None:
        return None
    for name in qualified_name.split("."):
        # Unlike `getattr`, this triggers no lazy import.
        found = getattr(found, "__dict__", {}).get(name)
    if isinstance(found, type) and issubclass(found, Exception):
        return found
    # A class that is defined in a function has no path, and each call defines another. The caller
    # means the one in its scope, or else probably the latest.
    for frame, _ in traceback.walk_stack(None):
        found = frame.f_locals.get(qualified_name.rpartition(".")[2])
        if isinstance(found, type) and issubclass(found, Exception) and _path_of(found) == path:
            return found
    kinds: list[type[Exception]] = [Exception]
    for kind in kinds:
        if _path_of(kind) == path and _STAND_IN not in vars(kind):
            return kind
        kinds.extend(reversed(kind.__subclasses__()))
    return None
