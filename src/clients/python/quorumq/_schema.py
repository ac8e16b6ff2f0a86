"""Converts payloads, results and signals to JSON data from which they come back equal."""

import json
from contextlib import suppress
from contextvars import ContextVar
from dataclasses import dataclass, is_dataclass
from typing import TYPE_CHECKING, Any

from ._options import encode_json
from ._stored_form import Part, differences, is_simple_copy, written_by
from ._values import decode_builtin, encode_builtin, is_model, is_plain

if TYPE_CHECKING:
    from pydantic import TypeAdapter

# Each round gives every part that did not come back its next form.
_ROUNDS = 32
_FAULTS_SHOWN = 5

hides_values = ContextVar("quorumq_hides_values", default=False)
"""Set in a handler with a codec: errors are stored, and a validator may quote the value."""


@dataclass(frozen=True)
class Encoded:
    data: Any
    """What is stored. It shares nothing with the value."""
    pattern: Any = None
    """The same with `...` for each computed default. None if there is none."""


def matches(data: Any, pattern: Any) -> bool:
    """Whether JSON data equals a pattern, in which `...` stands for any value."""
    if isinstance(pattern, dict) and isinstance(data, dict):
        return data.keys() == pattern.keys() and all(matches(data[k], pattern[k]) for k in data)
    if isinstance(pattern, list) and isinstance(data, list):
        return len(data) == len(pattern) and all(map(matches, data, pattern, strict=True))
    return pattern is ... or (data == pattern and (type(data) is bool) == (type(pattern) is bool))


class Schema:
    """The values of a type. An invalid one raises a ValueError that names the field."""

    def __init__(self, name: str, annotation: Any = Any) -> None:
        self._name, self._annotation = name, annotation
        self._adapter: TypeAdapter[Any] | None = None
        if annotation is not Any:
            # Importing pydantic takes longer than everything else, so untyped programs skip it.
            import pydantic

            self._adapter = pydantic.TypeAdapter(annotation)

    def decode(self, data: Any) -> Any:
        """Anyone may have written the data, so only validation creates instances of classes."""
        try:
            return self._read(data)
        except ValueError as error:
            raise self._invalid(error) from error

    def encode(self, value: Any) -> Any:
        """Returns data for which `decode` returns the validated value, or raises ValueError."""
        return self.encoded(value).data

    def encoded(self, value: Any) -> Encoded:
        try:
            if self._adapter is None:
                return Encoded(json.loads(encode_json(encode_builtin(value, self._name))))
            return self._write(self._adapter, value)
        except Exception as error:
            # Validators and serializers can raise anything.
            raise self._invalid(error) from error

    def _read(self, data: Any) -> Any:
        value = decode_builtin(data)
        if self._adapter is None:
            return value
        if isinstance(data, bytes):
            return self._adapter.validate_python(data)
        if value is data:
            return self._adapter.validate_json(json.dumps(data))
        try:
            return self._adapter.validate_python(value)
        except ValueError:
            from pydantic_core import to_json

            # A strict type accepts the untagged parts, such as the text of a date, only as JSON.
            with suppress(ValueError):
                return self._adapter.validate_json(to_json(value))
            raise

    def _write(self, adapter: TypeAdapter[Any], given: Any) -> Encoded:
        kind = type(given)
        # Some validators would convert an instance a second time. Reading it back validates it.
        is_instance = kind is self._annotation and (is_model(kind) or is_dataclass(kind))
        value = given if is_instance else adapter.validate_python(given)
        written = written_by(adapter, value)
        with suppress(ValueError):
            if is_plain(written) and is_simple_copy(
                value, adapter.validate_json(encode_json(written))
            ):
                return Encoded(written)
        root = Part((self._name,), value, written, given)
        for _ in range(_ROUNDS):
            data = json.loads(root.to_json())
            try:
                faults = list(differences(value, self._read(data)))
            except ValueError as error:
                if not hasattr(error, "errors"):
                    raise
                parts = {root.at_location(one["loc"]) for one in error.errors()}
                refusal = error
            else:
                if not faults:
                    return Encoded(data, root.pattern())
                parts = {root.at_path(path) for path, _ in faults}
                texts = (f"{self._path(path)}: {text}" for path, text in faults[:_FAULTS_SHOWN])
                refusal = ValueError("; ".join(texts))
            if not sum(part.advance() for part in parts):
                break
        raise refusal

    def _path(self, names: tuple[object, ...]) -> str:
        return ".".join(map(str, (self._name, *names)))

    def _invalid(self, error: Exception) -> ValueError:
        is_hidden = hides_values.get()
        if type(error).__module__.startswith("pydantic_core") and hasattr(error, "errors"):
            detail = "type" if is_hidden else "msg"
            faults = (f"{self._path(one['loc'])}: {one[detail]}" for one in error.errors())
            return ValueError("; ".join(faults))
        if type(error) is ValueError and str(error).startswith(self._name):
            return ValueError(str(error))
        return ValueError(f"{self._name}: {type(error).__name__ if is_hidden else error}")


def schema_of_value(name: str, value: object) -> Schema:
    """Without a definition, a dataclass or a model is its own schema."""
    kind = type(value)
    return Schema(name, kind if is_model(kind) or is_dataclass(kind) else Any)
