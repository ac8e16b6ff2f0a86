"""Finds the JSON from which a Pydantic type reads a given value.

What a type writes is meant for display: it masks secrets, omits excluded fields and uses output
aliases. The stored form is instead the type's *input*, which any producer could have written.
Each part of a value has several candidates, from the plainest. `Schema` reads the whole back, and
advances the parts that differ.
"""

import dataclasses
import json
from collections import deque
from collections.abc import Iterator, Mapping
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from enum import Enum
from functools import lru_cache, partial
from typing import Any, NamedTuple, TypeAlias
from uuid import UUID

from ._values import encode_builtin, escaped, is_model, is_plain

Path: TypeAlias = tuple[Any, ...]

_ABSENT: Any = object()
_SCALARS = (str, int, float, bool, type(None))
_SIMPLE = frozenset({*_SCALARS, date, timedelta, Decimal, UUID})
_SEQUENCES = (list, tuple, deque)
_CLASSES_CACHED = 1024
_CHANGED = (
    "would arrive changed, because its type does not read back this value. If a validator "
    "converts it, add a serializer that reverses the conversion, or pass the input as a dict"
)


class _Field(NamedTuple):
    input_key: str
    output_key: str
    is_computed: bool
    defaults_to_none: bool


@lru_cache(_CLASSES_CACHED)
def _fields_of(kind: Any) -> Mapping[str, _Field]:
    """The fields of a model or a Pydantic dataclass. Other classes have none."""
    if is_model(kind):
        fields, config = kind.model_fields, kind.model_config
    else:
        fields = getattr(kind, "__pydantic_fields__", {})
        config = getattr(kind, "__pydantic_config__", {})

    def input_key(name: str, alias: Any) -> str:
        choices = getattr(alias, "choices", [alias]) if config.get("validate_by_alias", 1) else []
        paths = (getattr(one, "path", [one]) for one in choices if one is not None)
        return next((path[0] for path in paths if len(path) == 1), name)

    return {
        name: _Field(
            input_key(name, field.validation_alias),
            field.serialization_alias or name,
            field.default_factory is not None,
            field.default is None,
        )
        for name, field in fields.items()
    }


def _members_of(value: Any) -> Mapping[Any, Any] | None:
    """By their names, keys or indexes. None for a value without such members."""
    kind: Any = type(value)
    if kind in _SCALARS:
        return None
    if isinstance(value, Mapping):
        return value
    if isinstance(value, _SEQUENCES):
        return dict(enumerate(value))
    if is_model(kind):
        fields = vars(value)
        own = {name: fields[name] for name in _fields_of(kind) if name in fields}
        return own | (value.__pydantic_extra__ or {})
    if dataclasses.is_dataclass(kind):
        names = (field.name for field in dataclasses.fields(kind))
        return {name: getattr(value, name) for name in names if hasattr(value, name)}
    if hasattr(kind, "get_secret_value"):
        return {"secret": value.get_secret_value()}
    return None


def is_simple_copy(sent: Any, read: Any) -> bool:
    """Whether a value has come back from what its type writes, which a `Part` would not change.

    It recognizes only the most common values, but takes a tenth of the time.
    """
    kind: Any = type(sent)
    if type(sent) is not type(read):
        return False
    if kind in _SIMPLE or isinstance(sent, Enum):
        return bool(sent == read)
    if kind is datetime:
        return bool(sent == read and sent.utcoffset() == read.utcoffset())
    if kind is list:
        return len(sent) == len(read) and all(map(is_simple_copy, sent, read, strict=True))
    if kind is dict:
        return list(sent) == list(read) and all(
            map(is_simple_copy, sent.values(), read.values(), strict=True)
        )
    if is_model(kind):
        given, members = sent.model_fields_set, vars(sent)
        is_complete = len(read.model_fields_set) == len(members)
        if not is_complete or sent.__pydantic_extra__ or sent.__pydantic_private__:
            return False
        for name, field in _fields_of(kind).items():
            is_special = field.is_computed or field.defaults_to_none
            if field.input_key != field.output_key or (is_special and name not in given):
                return False
        return is_simple_copy(members, vars(read))
    has_members = dataclasses.is_dataclass(kind) and hasattr(sent, "__dict__")
    is_plain_dataclass = has_members and not hasattr(kind, "__slots__") and not _fields_of(kind)
    return is_plain_dataclass and is_simple_copy(vars(sent), vars(read))


def differences(sent: Any, read: Any, path: Path = ()) -> Iterator[tuple[Path, str]]:
    """Yields the innermost parts that are not equal, each with a reason that quotes no value."""
    kind: Any = type(sent)
    # `==` would not tell `[True]` from `[1]`.
    if sent is read or (kind is type(read) and is_plain(sent) and repr(sent) == repr(read)):
        return
    if not _are_alike(sent, read):
        yield path, f"is an instance of {kind.__name__}, but would arrive as {type(read).__name__}"
        return
    members = _members_of(sent)
    if members is None or (others := _members_of(read)) is None:
        if not _are_equal(sent, read):
            yield path, _CHANGED
        return
    for name, member in members.items():
        if name in others:
            yield from differences(member, others[name], (*path, name))
    if members.keys() != others.keys():
        name = next(iter(members.keys() ^ others.keys()))
        yield path, f"would {'lose' if name in members else 'gain'} the member {name!r}"
    if dataclasses.is_dataclass(kind):
        for name in getattr(sent, "__dict__", ()):
            is_cached = hasattr(kind, name)
            if not (is_cached or name.startswith("__") or hasattr(read, name)):
                yield (*path, name), "is not a field, so it is not stored"
    if is_model(kind):
        for name, field in _fields_of(kind).items():
            if field.is_computed and name not in read.model_fields_set:
                yield (*path, name), "would be computed again in each attempt"
        private = read.__pydantic_private__ or {}
        for name, member in (sent.__pydantic_private__ or {}).items():
            if any(differences(member, private.get(name, _ABSENT))):
                yield (*path, name), "is a private attribute, which is not stored; make it a field"


def _are_alike(sent: Any, read: Any) -> bool:
    kind, other = type(sent), type(read)
    if kind is other or bool in (kind, other) or is_model(kind) or dataclasses.is_dataclass(kind):
        return kind is other
    if kind in (int, float):
        return isinstance(read, int | float | Decimal)
    is_mapping = isinstance(sent, Mapping) and isinstance(read, Mapping)
    return is_mapping or issubclass(kind, other) or issubclass(other, kind)


def _are_equal(sent: Any, read: Any) -> bool:
    if isinstance(sent, Enum) or callable(sent):
        return bool(sent == read)
    if isinstance(sent, date | time):
        # Unlike `==`, this compares the offset, and works in the hour that a time zone repeats.
        return bool(sent.isoformat() == read.isoformat())
    if isinstance(sent, float | Decimal) and str(sent) == str(read):  # Such as NaN.
        return True
    has_equality = any("__eq__" in vars(one) for one in type(sent).__mro__[:-1])
    if not has_equality and getattr(sent, "__dict__", None):
        return not any(differences(vars(sent), vars(read)))
    is_equal = sent == read
    return bool(is_equal.all() if hasattr(is_equal, "all") else is_equal)  # An array of NumPy.


def written_by(adapter: Any, value: Any) -> Any:
    """Returns what the serializers of a type make of a value."""
    dump = partial(adapter.dump_python, value, by_alias=True, round_trip=True, warnings=False)
    try:
        return dump(mode="json")
    except TypeError, ValueError:  # Such as bytes that are not UTF-8.
        return _jsonable_parts(dump(mode="python"))


def _jsonable(value: Any) -> Any:
    from pydantic_core import to_jsonable_python

    try:
        return to_jsonable_python(value)
    except TypeError, ValueError:
        return _ABSENT


def _jsonable_parts(value: Any) -> Any:
    if isinstance(value, dict):
        return {_key_of(name): _jsonable_parts(member) for name, member in value.items()}
    return list(map(_jsonable_parts, value)) if isinstance(value, _SEQUENCES) else _jsonable(value)


def _key_of(name: Any) -> str:
    plain = name if type(name) is str else _jsonable(name)
    return plain if isinstance(plain, str) else json.dumps(plain, default=repr)


def _member_at(container: Any, *keys: Any) -> Any:
    if isinstance(container, Mapping):
        return next((container[key] for key in keys if key in container), _ABSENT)
    is_item = isinstance(container, list | tuple) and keys[0] in range(len(container))
    return container[keys[0]] if is_item else _ABSENT


class Part:
    """A part of a value with its current form: JSON data in which members are parts again."""

    def __init__(self, path: Path, value: Any, written: Any, given: Any) -> None:
        """`written` is what the type's serializer has made of it, and `given` was its input."""
        self._path, self._value = path, value
        self._by_name: dict[Any, Part] = {}
        self._by_key: dict[Any, Part] = {}
        self._is_computed = False
        self._form = _ABSENT
        self._forms = self._candidates(written, _ABSENT if given is value else given)
        if not self.advance():
            name, kind = ".".join(map(str, path)), type(value).__name__
            raise ValueError(f"{name}: is an instance of {kind}; convert it to plain data")

    def advance(self) -> bool:
        """Takes the next form. Returns False if none is left."""
        for form in self._forms:
            if form != self._form:
                self._form = form
                return True
        return False

    def to_json(self) -> bytes:
        return json.dumps(self, default=lambda part: part._form, ensure_ascii=False).encode()

    def pattern(self) -> Any:
        """Returns the data with `...` for each computed default, or None if there is none."""

        def data_of(form: Any) -> Any:
            if isinstance(form, Part):
                return ... if form._is_computed else data_of(form._form)
            if isinstance(form, dict):
                return {key: data_of(one) for key, one in form.items()}
            return [data_of(one) for one in form] if isinstance(form, list) else form

        return data_of(self) if self._has_computed() else None

    def _has_computed(self) -> bool:
        return self._is_computed or any(one._has_computed() for one in self._by_key.values())

    def at_path(self, path: Path) -> Part:
        """Returns the innermost part on a path of `differences`."""
        member = self._by_name.get(path[0]) if path else None
        return self if member is None else member.at_path(path[1:])

    def at_location(self, location: Path) -> Part:
        """The same for an error of Pydantic, whose location also names the choices of unions."""
        if None in self._by_key:
            return self._by_key[None].at_location(location)
        for i, key in enumerate(location):
            if key in self._by_key:
                return self._by_key[key].at_location(location[i + 1 :])
        return self

    def _candidates(self, written: Any, given: Any) -> Iterator[Any]:
        value = self._value
        if is_plain(value) and written == value:
            yield value
        if (members := _members_of(value)) is not None:
            yield from self._structures(members, written, given)
        elif isinstance(value, set | frozenset):
            yield from self._sets(written)
        else:
            yield from self._whole(written)
            yield from self._whole(_jsonable(value))
        # A tag tells `Any` or a union which type is meant.
        yield from self._whole(value)
        # The input of a converting validator. An object could hold fields that the type drops.
        if is_plain(given, 1) and not isinstance(given, dict):
            yield from self._whole(given)

    def _whole(self, value: Any) -> Iterator[Any]:
        try:
            form = encode_builtin(value, "")
        except ValueError:
            return
        self._by_name, self._by_key = {}, {}
        yield form

    def _structures(self, members: Mapping[Any, Any], written: Any, given: Any) -> Iterator[Any]:
        value, kind = self._value, type(self._value)
        is_secret = hasattr(kind, "get_secret_value")
        if is_secret or getattr(kind, "__pydantic_root_model__", False):
            [(name, member)] = members.items()
            is_masked = is_secret and written == str(value)
            inner = Part((*self._path, name), member, _ABSENT if is_masked else written, given)
            self._by_name, self._by_key = {name: inner}, {None: inner}
            yield inner
            return
        is_sequence = isinstance(value, _SEQUENCES)
        decorators = getattr(kind, "__pydantic_decorators__", None)
        is_custom = decorators is not None and decorators.model_serializers
        if is_custom or not isinstance(written, list if is_sequence else dict):
            yield from self._whole(written)
            written = _ABSENT
        if is_sequence:
            yield self._items(written, given)
            yield self._items(_ABSENT, given)
            if isinstance(value, tuple):
                yield {"$type": "tuple", "value": self._items(written, given)}
        else:
            yield self._object(members, written, given, omits_unset=True)
            yield self._object(members, _ABSENT, given, omits_unset=False)

    def _items(self, written: Any, given: Any) -> list[Part]:
        parts = [
            Part((*self._path, i), item, _member_at(written, i), _member_at(given, i))
            for i, item in enumerate(self._value)
        ]
        self._by_name = self._by_key = dict(enumerate(parts))
        return parts

    def _sets(self, written: Any) -> Iterator[Any]:
        """The order of a set differs between processes, but a repeated create is compared."""
        if not isinstance(written, list):
            yield from self._whole(written)
        for source in (written, _ABSENT):
            parts = sorted(self._items(source, _ABSENT), key=Part.to_json)
            self._by_name, self._by_key = {}, dict(enumerate(parts))
            yield parts

    def _object(
        self, members: Mapping[Any, Any], written: Any, given: Any, *, omits_unset: bool
    ) -> Any:
        value = self._value
        kind: Any = type(value)
        fields = _fields_of(kind)
        given_names = value.model_fields_set if is_model(kind) else members
        # The aliases of a TypedDict or a dataclass, and converted keys, are known only by position.
        is_aligned = not fields and written is not _ABSENT and len(written) == len(members)
        keys = list(written) if is_aligned else list(map(_key_of, members))
        self._by_name, self._by_key = {}, {}
        for (name, member), output_key in zip(members.items(), keys, strict=True):
            field = fields.get(name) or _Field(output_key, output_key, False, False)
            is_unset = name not in given_names
            if omits_unset and is_unset and field.defaults_to_none and member is None:
                continue  # A partial update must not arrive as one that clears the field.
            part = Part(
                (*self._path, name),
                member,
                _member_at(written, field.output_key),
                _member_at(given, field.input_key, name),
            )
            if is_unset and field.is_computed:
                # A collection may have been filled since.
                part._is_computed = _members_of(member) is None and not isinstance(member, set)
            self._by_name[name] = self._by_key[field.input_key] = part
        return escaped(self._by_key)
