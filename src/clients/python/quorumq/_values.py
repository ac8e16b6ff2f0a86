"""Converts values to JSON data from which they come back equal.

Plain data is its own encoding. Any other supported value becomes `{"$type": …, "value": …}` in
place, and the rest is refused. The TypeScript client has the same format, which
src/docs/reference/step-protocol.md describes. Decoding imports no module, and calls no `__init__`
or validator.

Only a step's own values may name classes. Payloads, results and signals come from other programs,
and use `encode_builtin` and `decode_builtin`.
"""

import base64
import dataclasses
import inspect
import json
import math
import sys
import traceback
from collections import Counter, OrderedDict
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from enum import Enum
from importlib import import_module
from pathlib import Path
from typing import Any
from uuid import UUID
from zoneinfo import ZoneInfo

# The server's bound.
_DEPTH = 64
# JavaScript would round a larger integer.
_INTEGER_MAX = 2**53 - 1
STAND_IN = "__quorumq_stand_in__"
"""Marks a class that has the path of another."""

_AS_TEXT: dict[type, str] = {
    Decimal: "decimal",
    UUID: "uuid",
    date: "day",
    type(Path()): "path",
}
_VARIANTS = {
    kind.__name__: kind for kind in (frozenset, frozendict, bytearray, OrderedDict, Counter)
}


def encode_value(value: Any, path: str) -> Any:
    """Returns what JSON can hold without loss: the value itself if it is plain data.

    Raises a ValueError that names, below `path`, the part that could not come back equal.
    """
    return value if is_plain(value) else _encode(value, path, (), True)


def encode_builtin(value: Any, path: str) -> Any:
    """Like `encode_value`, but refuses an instance of a class unless it equals a built-in value."""
    return value if is_plain(value) else _encode(value, path, (), False)


def is_plain(value: Any, depth_left: int = _DEPTH) -> bool:
    kind = type(value)
    if kind is str or kind is bool or value is None:
        return True
    if kind is int:
        return bool(-_INTEGER_MAX <= value <= _INTEGER_MAX)
    if kind is float:
        return math.isfinite(value)
    if depth_left == 0:
        return False
    if kind is dict:
        for key in value:
            if type(key) is not str or key == "$type" or not is_plain(value[key], depth_left - 1):
                return False
    elif kind is list:
        for item in value:
            if not is_plain(item, depth_left - 1):
                return False
    return kind is dict or kind is list


def _tagged(tag: str, value: Any, more: Mapping[str, Any] | None = None) -> dict[str, Any]:
    return {"$type": tag, **(more or {}), "value": value}


def escaped(members: dict[str, Any]) -> dict[str, Any]:
    """Keeps an object from being read as a tag."""
    return _tagged("object", members) if "$type" in members else members


def _as_builtin(value: Any) -> Any:
    """Converts an instance of a subclass, such as a defaultdict or a StrEnum, if it stays equal."""
    base: Any
    for base in (str, int, float, dict, list, tuple):
        if isinstance(value, base) and type(value) not in (base, bool):
            plain = str.__str__(value) if isinstance(value, str) else base(value)
            return plain if plain == value else value
    return value


def _encode(value: Any, path: str, outer: tuple[int, ...], has_classes: bool) -> Any:
    value = value if has_classes else _as_builtin(value)
    if is_plain(value, 0):
        return value
    if id(value) in outer:
        raise ValueError(f"{path}: is a circular reference")
    if len(outer) >= _DEPTH:
        raise ValueError(f"{path}: is nested deeper than {_DEPTH} levels")
    kind, ancestors = type(value), (*outer, id(value))

    def inner(member: Any, suffix: str) -> Any:
        return _encode(member, path + suffix, ancestors, has_classes)

    def items(given: Iterable[Any]) -> list[Any]:
        return [inner(item, f"[{i}]") for i, item in enumerate(given)]

    def members(given: Mapping[str, Any]) -> dict[str, Any]:
        return escaped({key: inner(one, f".{key}") for key, one in given.items()})

    variant = {"class": kind.__name__} if kind in _VARIANTS.values() else None
    if kind is list:
        return items(value)
    if kind is dict and not has_classes:
        value = {_as_builtin(key): member for key, member in value.items()}
    if kind is dict and all(type(key) is str for key in value):
        return members(value)
    if kind in (dict, frozendict, OrderedDict, Counter):
        return _tagged("map", items(map(list, value.items())), variant)
    if kind in (set, frozenset):
        # The order of a set differs between processes, but a repeated create is compared.
        return _tagged("set", sorted(items(value), key=json.dumps), variant)
    if kind in (bytes, bytearray):
        return _tagged("bytes", base64.b64encode(value).decode(), variant)
    if kind is tuple:
        return _tagged("tuple", items(value))
    if (scalar := _encode_scalar(value)) is not None:
        return scalar
    is_typed = isinstance(value, Enum) or dataclasses.is_dataclass(kind) or is_model(kind)
    if is_typed and not has_classes:
        advice = "declare its type in the definition, or convert it to plain data"
        raise ValueError(f"{path}: is an instance of {kind.__name__}; {advice}")
    if isinstance(value, Enum):
        return _tagged("enum", inner(value.value, ""), {"class": path_of(kind)})
    if _is_named_tuple(kind) and has_classes:
        return _tagged("tuple", items(value), {"class": path_of(kind)})
    if dataclasses.is_dataclass(kind):
        names = [field.name for field in dataclasses.fields(kind)]
        names += [name for name in getattr(value, "__dict__", ()) if not name.startswith("__")]
        fields = {name: getattr(value, name) for name in names if hasattr(value, name)}
        return _tagged("dataclass", members(fields), {"class": path_of(kind)})
    if is_model(kind):
        state = {
            "class": path_of(kind),
            "unset": [name for name in vars(value) if name not in value.model_fields_set],
            "extra": value.__pydantic_extra__ and members(value.__pydantic_extra__),
            "private": value.__pydantic_private__ and members(value.__pydantic_private__),
        }
        return _tagged("model", members(vars(value)), state)
    advice = "await it" if inspect.isawaitable(value) else "convert it to plain data"
    raise ValueError(f"{path}: is an instance of {kind.__name__}; {advice}")


def _encode_scalar(value: Any) -> dict[str, Any] | None:
    kind = type(value)
    if kind is int:
        return _tagged("bigint", str(value))
    if kind is float:
        return _tagged("number", str(Decimal(value)))
    if kind in _AS_TEXT:
        return _tagged(_AS_TEXT[kind], str(value))
    if kind is timedelta:
        return _tagged("duration", [value.days, value.seconds, value.microseconds])
    if kind not in (datetime, time):
        return None
    tag = "time" if kind is time else "naive-date" if value.utcoffset() is None else "date"
    more = {"zone": isinstance(value.tzinfo, ZoneInfo) and value.tzinfo.key, "fold": value.fold}
    return _tagged(tag, value.isoformat(), {name: one for name, one in more.items() if one})


def _is_named_tuple(kind: type) -> bool:
    return issubclass(kind, tuple) and hasattr(kind, "_fields")


def is_model(kind: type) -> bool:
    # Untyped programs do not import pydantic.
    module = sys.modules.get("pydantic.main")
    return module is not None and module.BaseModel in kind.__mro__


def decode_value(data: Any) -> Any:
    """Reverses `encode_value`. Data without tags is returned as it is, and no data is changed.

    Raises ValueError if a class is not loaded.
    """
    return _decode(data) if _has_tag(data) else data


def decode_builtin(data: Any) -> Any:
    """Like `decode_value`, for data from anywhere.

    The tag of a class is read as its `value`, and a malformed tag is plain data.
    """
    return _decode(data, has_classes=False) if _has_tag(data) else data


def _has_tag(data: Any) -> bool:
    if type(data) is dict:
        return "$type" in data or any(map(_has_tag, data.values()))
    return type(data) is list and any(map(_has_tag, data))


def _decode(data: Any, has_classes: bool = True) -> Any:
    if type(data) is list:
        return [_decode(item, has_classes) for item in data]
    if type(data) is not dict:
        return data
    tag = data.get("$type")
    is_tag = isinstance(tag, str) and tag in _DECODERS and "value" in data
    is_escaped = is_tag and tag == "object" and type(data["value"]) is dict
    members = data["value"] if is_escaped else data
    members = {key: _decode(member, has_classes) for key, member in members.items()}
    if not is_tag or tag == "object":
        return members
    value, decode = members["value"], _DECODERS[data["$type"]]
    if has_classes:
        return decode(value, members)
    if tag in ("enum", "dataclass", "model"):
        return value
    try:
        return tuple(value) if tag == "tuple" else decode(value, members)
    except Exception:
        return members


def _variant(data: Mapping[str, Any], default: type) -> Any:
    return _VARIANTS.get(data.get("class", ""), default)


def _class_of(data: Mapping[str, Any], accepts: Callable[[type], bool]) -> Any:
    kind = class_at(data["class"])
    if kind is None or not accepts(kind):
        advice = "import it at the top of the handler's module"
        raise ValueError(f"the class {data['class']} is not loaded; {advice}")
    return kind


def _decode_time(text: str, data: Mapping[str, Any]) -> Any:
    kind = time if data["$type"] == "time" else datetime
    value = kind.fromisoformat(text).replace(fold=data.get("fold", 0))
    return value.replace(tzinfo=ZoneInfo(data["zone"])) if "zone" in data else value


def _decode_tuple(items: list[Any], data: Mapping[str, Any]) -> Any:
    return tuple.__new__(_class_of(data, _is_named_tuple) if "class" in data else tuple, items)


def _decode_dataclass(fields: dict[str, Any], data: Mapping[str, Any]) -> Any:
    kind = _class_of(data, dataclasses.is_dataclass)
    # The class may have gained fields since.
    for field in dataclasses.fields(kind):
        if field.name not in fields and field.default_factory is not dataclasses.MISSING:
            fields[field.name] = field.default_factory()
    value = kind.__new__(kind)
    for name, member in fields.items():
        object.__setattr__(value, name, member)  # It may be frozen.
    return value


def _decode_model(fields: dict[str, Any], data: Mapping[str, Any]) -> Any:
    kind, extra = _class_of(data, is_model), data["extra"]
    given = {*fields, *(extra or ())} - set(data["unset"])
    for name, field in kind.model_fields.items():
        if name not in fields and not field.is_required():
            fields[name] = field.get_default(call_default_factory=True)
    value = kind.__new__(kind)
    value.__setstate__(
        {
            "__dict__": fields,
            "__pydantic_fields_set__": given,
            "__pydantic_extra__": extra,
            "__pydantic_private__": data["private"],
        }
    )
    return value


_DECODERS: dict[str, Callable[[Any, Mapping[str, Any]], Any]] = {
    **dict.fromkeys(("object", "undefined", "url", "regexp", "temporal"), lambda value, _: value),
    **dict.fromkeys(("date", "naive-date", "time"), _decode_time),
    "number": lambda text, _: float(text),
    "bigint": lambda text, _: int(text),
    "decimal": lambda text, _: Decimal(text),
    "uuid": lambda text, _: UUID(text),
    "path": lambda text, _: Path(text),
    "day": lambda text, _: date.fromisoformat(text),
    "duration": lambda parts, _: timedelta(*parts),
    "map": lambda pairs, data: _variant(data, dict)(dict(pairs)),
    "set": lambda items, data: _variant(data, set)(items),
    "bytes": lambda text, data: _variant(data, bytes)(base64.b64decode(text)),
    "enum": lambda value, data: _class_of(data, lambda kind: issubclass(kind, Enum))(value),
    "tuple": _decode_tuple,
    "dataclass": _decode_dataclass,
    "model": _decode_model,
}


def path_of(kind: type) -> str:
    """Returns the path at which `class_at` finds a class."""
    if _member_at(kind.__module__, kind.__qualname__) is not kind:
        # The classes of one factory share their name, but not their variable.
        for name, one in list(getattr(sys.modules.get(kind.__module__), "__dict__", {}).items()):
            if one is kind:
                return f"{kind.__module__}:{name}"
    return _own_path(kind)


def _own_path(kind: type) -> str:
    return f"{kind.__module__}:{kind.__qualname__}"


def _member_at(module: str, qualified_name: str) -> Any:
    found: Any = sys.modules.get(module)
    for name in qualified_name.split("."):
        # Unlike `getattr`, this triggers no lazy import.
        found = getattr(found, "__dict__", {}).get(name)
    return found


def _resolve_lazy_imports(module: str, qualified_name: str) -> None:
    """Performs those of the application's `lazy` imports that name a class or its package."""
    for name in list(sys.lazy_modules):
        source, _, last = name.rpartition(".")
        with suppress(ImportError):
            if source and last == qualified_name.partition(".")[0]:
                getattr(import_module(source), last, None)
            elif name.partition(".")[0] == module.partition(".")[0]:
                import_module(name)


def class_at(path: str, base: type = object) -> Any:
    """Returns the subclass of `base` that has a path, or None if it is not loaded."""
    module, _, qualified_name = path.partition(":")
    if module not in sys.modules:
        _resolve_lazy_imports(module, qualified_name)
    if module not in sys.modules:
        return None
    found = _member_at(module, qualified_name)
    if isinstance(found, type) and issubclass(found, base):
        return found
    # A class that is defined in a function has no path, and each call defines another. The caller
    # means the one in its scope, or else probably the latest.
    for frame, _ in traceback.walk_stack(None):
        found = frame.f_locals.get(qualified_name.rpartition(".")[2])
        if isinstance(found, type) and issubclass(found, base) and _own_path(found) == path:
            return found
    kinds = [base]
    for kind in kinds:
        is_named = kind.__qualname__ == qualified_name
        if is_named and _own_path(kind) == path and STAND_IN not in vars(kind):
            return kind
        kinds.extend(reversed(type.__subclasses__(kind)))
    return None
