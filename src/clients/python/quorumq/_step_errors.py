"""The exceptions that steps raise.

A failed step raises an exception that is restored from what was stored, also the first time, so
that the handler takes the same branch in every execution. Restoring imports no module, and calls
no `__init__`.
"""

import io
import json
import re
import sys
import time
from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass
from http.client import HTTPMessage
from types import MemberDescriptorType, SimpleNamespace
from typing import Any
from urllib.error import HTTPError

from ._context import printable
from ._records import Json
from ._values import STAND_IN, class_at, decode_value, encode_value, path_of

# Errors of HTTP clients carry their whole request, and whoever reads the task sees its steps.
_SECRET = re.compile(
    r"^_*(config|request|auth|(proxy-)?authorization)$|passw|secret|cookie|api[-_]?key|token$", re.I
)
_CAUSES = 5
_DEPTH = 8
_CLASSES = 8
# The server stores 32 KiB, also after encryption. The budget is only an estimate.
_BYTES_MAX = 23 * 1024
_BYTES = 18 * 1024
_BODY_SIZE = 4096
_BODY_SECONDS = 0.5
_PARSED_BYTES = 1024 * 1024
_SECRET_TEXT = re.compile(r"passw|secret|cookie|api[-_]?key|token|authorization", re.I)
_HEADER = re.compile(r"content-type$|date$|retry-after$|.*(rate-?limit|request-id$)", re.I)
# The properties of a response in requests and httpx.
_RESPONSE = ("ok", "reason_phrase", "is_success", "is_error", "is_client_error", "is_server_error")
_STREAM = ("hdrs", "fp", "file", "_closer")
_CHAIN = 100
_ORIGIN = "__quorumq_origin__"
_PYDANTIC_ERROR = "pydantic_core._pydantic_core:ValidationError"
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


def with_origin[E: BaseException](error: E, origin: Origin) -> E:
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


def own_error_in(error: BaseException) -> BaseException | None:
    """Returns the error, or a member of its group, that no step has caused."""
    if not _is_group(type(error)) or own_origin(error) is not None:
        return error if origin_of(error) is None else None
    return next((own for own in map(own_error_in, _members_of(error)) if own is not None), None)


def members_in(error: BaseException) -> list[BaseException]:
    """Returns the exceptions in a group and its subgroups, or else the error itself."""
    return [inner for member in _members_of(error) for inner in members_in(member)] or [error]


def unwrapped(error: BaseException) -> BaseException:
    """A TaskGroup wraps even a single exception, which may be a FailTask. That of a step stays in
    its group, which may have its origin."""
    first, *others = members_in(error)
    return error if others or origin_of(error) else first


def _is_group(kind: type) -> bool:
    return issubclass(kind, BaseExceptionGroup)


def _members_of(error: Any) -> tuple[BaseException, ...]:
    return tuple(error.exceptions) if _is_group(type(error)) else ()


def _text_of(error: BaseException) -> str | None:
    try:
        return printable(str(error))
    except Exception:
        return None


def _bytes_of(data: Any) -> int:
    return len(json.dumps(data, ensure_ascii=False, separators=(",", ":")).encode())


def error_data_of(error: BaseException) -> Json:
    """Returns the `errorData` of a step. It has the members that the TypeScript client writes."""
    data = _Copier().error(error, 0)
    if _bytes_of(data) <= _BYTES_MAX:
        return data
    return {name: data[name] for name in ("classes", "name", "message")}


class _Copier:
    """Copies what fits into a budget and can be encoded."""

    def __init__(self, budget: int = _BYTES) -> None:
        self._left = budget

    def error(self, error: BaseException, depth: int) -> Json:
        kinds = [one for one in type(error).__mro__ if issubclass(one, Exception)]
        classes = [printable(path_of(one))[:200] for one in kinds[:_CLASSES]]
        # A character takes at most six bytes as JSON.
        message = (_text_of(error) or "")[: max(self._left // 8, 0)]
        data = {"classes": classes, "name": type(error).__name__[:100], "message": message}
        self._left -= _bytes_of(data) + 64
        attributes = dict(_attributes_of(error))
        if isinstance(error, HTTPError):
            # `_response_in` copies its stream and its headers.
            kept = ((name, one) for name, one in attributes.items() if name not in _STREAM)
            attributes = {name: one for name, one in kept if not callable(one)}
            attributes["url"] = attributes["filename"] = _plain_url(error.filename)
        properties = self._members(attributes.items(), 0)
        args = self._items(error.args[:_CHAIN], 0)
        # Such as the response of an HTTP client.
        objects = {
            name: _encoded(self._members(_parts_of(value).items(), _DEPTH - 1))
            for name, value in attributes.items()
            if name not in properties and hasattr(value, "__dict__") and self._admits(name)
        }
        with suppress(Exception):
            # In httpx, requests and aiohttp. The rest of a request may hold credentials.
            name = next(one for one in ("_request", "request", "request_info") if one in attributes)
            request = attributes[name]
            url = _plain_url(request.url)
            objects[name] = self._members({"method": request.method, "url": url}.items(), 0)
        more: dict[str, Any] = {"properties": _encoded(properties), "objects": objects}
        more["args"] = [encode_value(one, "") for one in args]
        if "headers" not in properties and (response := _response_in(error)):
            more["response"] = self._members(response.items(), _DEPTH - 1)
        if _PYDANTIC_ERROR in classes:
            more["validation"] = encode_value(self._validation(error), "")
        if depth < _CAUSES:
            if error.__cause__ is not None and self._left > 0:
                more["cause"] = self.error(error.__cause__, depth + 1)
            members = enumerate(_members_of(error))
            more["errors"] = [
                self.error(one, depth + 1) for i, one in members if i == 0 or self._left > 0
            ]
        return data | {name: value for name, value in more.items() if value}

    def _validation(self, error: Any) -> Json:
        """Pydantic keeps the details of its error outside Python. Inputs get the space left."""
        faults = error.errors(include_url=False)
        lines = [{name: one[name] for name in ("type", "loc", "msg")} for one in faults]
        lines = [line for line in lines if self._whole(line) is not _ABSENT]
        for line, fault in zip(lines, faults, strict=False):
            context = fault.get("ctx", {}).items()
            texts = {name: str(one) if name == "error" else one for name, one in context}
            is_secret = any(_SECRET.search(str(part)) for part in fault["loc"])
            given = {"ctx": texts or _ABSENT, "input": None if is_secret else fault["input"]}
            line.update(self._members(given.items(), 0))
        return {"title": error.title, "lines": lines}

    def _spend(self, size: int) -> bool:
        fits = size <= self._left
        self._left -= size if fits else 0
        return fits

    def _admits(self, name: object) -> bool:
        if not isinstance(name, str):
            return self._whole(name) is not _ABSENT
        return not _SECRET.search(name) and printable(name) == name and self._spend(len(name) + 4)

    def _members(self, items: Iterable[tuple[Any, Any]], depth: int) -> Json:
        """Small members come first, so that a large body does not displace a status code."""

        def size(item: tuple[Any, Any]) -> int:
            value = item[1]
            is_nested = isinstance(value, Mapping | list | tuple)
            return 1000 if is_nested else len(value) if isinstance(value, str | bytes) else 0

        given = list(items)
        copies = {
            name: self.value(value, depth + 1)
            for name, value in sorted(given, key=size)
            if self._admits(name)
        }
        return {name: copies[name] for name, _ in given if copies.get(name, _ABSENT) is not _ABSENT}

    def _items(self, items: Iterable[Any], depth: int) -> list[Any]:
        copies = [self.value(one, depth + 1) for one in items if self._spend(5)]
        return [None if one is _ABSENT else one for one in copies]

    def _whole(self, value: Any) -> Any:
        try:
            data = encode_value(value, "")
            return value if not _has_secret(data) and self._spend(_bytes_of(data)) else _ABSENT
        except ValueError:
            return _ABSENT

    def value(self, value: Any, depth: int) -> Any:
        """Returns the value itself if it can, and otherwise the part of it that can be stored."""
        if self._whole(value) is not _ABSENT:
            return value
        if isinstance(value, str):
            return self._whole(str.__str__(printable(value)))
        if depth >= _DEPTH or not self._spend(32):
            return _ABSENT
        if isinstance(value, dict):
            return self._members(value.items(), depth)
        if isinstance(value, list | tuple):
            return (list if isinstance(value, list) else tuple)(self._items(value, depth))
        return _ABSENT


def _has_secret(data: Any) -> bool:
    """Whether encoded data has a member, or a key of a map, that is named like a credential."""
    if isinstance(data, list):
        return any(map(_has_secret, data))
    if not isinstance(data, dict):
        return False
    names = [key for key, _ in data["value"]] if data.get("$type") == "map" else data
    if any(isinstance(name, str) and _SECRET.search(name) for name in names):
        return True
    # The members of an escaped object are no tag.
    members = data["value"] if data.get("$type") == "object" else {}
    if any(map(_SECRET.search, members)):
        return True
    return any(map(_has_secret, (members or data).values()))


def _encoded(members: Json) -> Json:
    return {name: encode_value(value, name) for name, value in members.items()}


def _decoded(members: Json) -> Json:
    """Leaves out a value whose class is not loaded."""
    values = {}
    for name, data in members.items():
        with suppress(ValueError):
            values[name] = decode_value(data)
    return values


def _public(attributes: Mapping[str, Any]) -> Iterator[tuple[str, Any]]:
    return ((name, value) for name, value in attributes.items() if not name.startswith("_"))


def _parts_of(value: Any) -> Json:
    """Returns the attributes of an object, and those that an HTTP response computes."""
    parts = dict(_public(vars(value)))
    if "status_code" not in parts:
        return parts
    with suppress(Exception):
        parts |= {name: getattr(value, name) for name in _RESPONSE if hasattr(value, name)}
        parts["headers"] = _headers_of(value)
        # Reading `text` would download the rest of a stream.
        if isinstance(content := vars(value).get("_content"), bytes):
            parts["text"] = _body_text(content)
    return parts


def _response_in(error: Any) -> Json:
    """In urllib and aiohttp, the error itself stands for the response."""
    parts: dict[str, Any] = {}
    with suppress(Exception):
        parts["headers"] = _headers_of(error)
        if isinstance(error, HTTPError):
            stream: Any = error.fp
            if isinstance(stream, io.BytesIO):
                return parts | {"text": _body_text(stream.getvalue())}
            parts["text"] = _body_text(_read_briefly(stream))
    return parts


def _read_briefly(response: Any) -> bytes:
    """Returns what arrives of a body in a short time, because this may run on an event loop."""
    content, end = b"", time.monotonic() + _BODY_SECONDS
    with suppress(Exception):
        response.fp.raw._sock.settimeout(_BODY_SECONDS)
        while len(content) < _PARSED_BYTES and time.monotonic() < end:
            if not (part := response.read1(_PARSED_BYTES)):
                break
            content += part
    return content


def _plain_url(url: object) -> str:
    return re.sub(r"(?<=//)[^/]*@|[?#].*", "", str(url))


def _headers_of(response: Any) -> Json:
    return {name.lower(): str(one) for name, one in response.headers.items() if _HEADER.match(name)}


def _body_text(content: bytes) -> str:
    """Returns the start of a body, without credentials. JSON remains valid."""
    text = content[:_PARSED_BYTES].decode("utf-8-sig", "replace")
    try:
        body = json.loads(text)
    except ValueError:
        return "" if _SECRET_TEXT.search(text[:_BODY_SIZE]) else text[:_BODY_SIZE]
    copy = _Copier(_BODY_SIZE).value(body, 0)
    return json.dumps(None if copy is _ABSENT else copy, ensure_ascii=False)


class _Headers(dict[str, str]):
    """Its names are in lower case, and are found in any."""

    def __getitem__(self, name: str) -> str:
        return super().__getitem__(name.lower())

    def __contains__(self, name: object) -> bool:
        return super().__contains__(str(name).lower())

    def get(self, name: str, default: Any = None) -> Any:
        return super().get(name.lower(), default)


class _Response(SimpleNamespace):
    """The copy of an HTTP response. A handler often reads it before it compensates."""

    def __init__(self, **parts: Any) -> None:
        headers = parts.get("headers")
        headers = _Headers(headers if isinstance(headers, dict) else {})
        super().__init__(**{"text": "", **parts, "headers": headers})
        vars(self).setdefault("content", str(self.text).encode())

    def __bool__(self) -> bool:
        return bool(getattr(self, "ok", True))

    def json(self) -> Any:
        return json.loads(self.text)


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
    for kind in filter(None, (class_at(path, Exception) for path in data.get("classes", ()))):
        with suppress(Exception):
            if path_of(kind) == _PYDANTIC_ERROR:
                error = _validation_error(kind, **decode_value(data["validation"]))
                break
            error = _instantiate(kind, data)
            if not (_text_of(error) or "").startswith(message):
                # Its `__str__` needs something that was not stored.
                names = {"__module__": kind.__module__, "__qualname__": kind.__qualname__}
                members = names | {"__str__": lambda _: message, STAND_IN: True}
                error = _instantiate(type(kind.__name__, (kind,), members), data)
            break
    if "cause" in data:
        # A dataclass may be frozen.
        object.__setattr__(error, "__cause__", restore_error(data["cause"]))
    return error


def _instantiate(kind: type[Exception], data: Json) -> Exception:
    properties, args = _decoded(data.get("properties", {})), data.get("args", [])
    with suppress(ValueError):
        args = decode_value(args)
    if _is_group(kind):
        args = properties.get("message", ""), [restore_error(one) for one in data["errors"]]
    error = kind.__new__(kind, *args) if _is_group(kind) else kind.__new__(kind)
    object.__setattr__(error, "args", tuple(args))
    stored = data.get("objects", {}).items()
    objects: dict[str, Any] = {
        name: (_Response if "status_code" in one else SimpleNamespace)(**_decoded(one))
        for name, one in stored
    }
    response = _Response(**data.get("response", {}))
    if isinstance(error, HTTPError):
        url, code, reason = (properties.get(name, "") for name in ("url", "code", "msg"))
        headers = HTTPMessage()
        for name, value in response.headers.items():
            headers[name] = value
        HTTPError.__init__(error, url, code, reason, headers, io.BytesIO(response.content))
        objects["getheader"] = headers.get
    elif "response" in data:
        objects["headers"] = response.headers
    for name, value in {**properties, **objects}.items():
        if not name.startswith("__"):
            with suppress(AttributeError, TypeError):  # It is read-only.
                object.__setattr__(error, name, value)
    return error


def _validation_error(kind: Any, title: str, lines: list[Json]) -> Exception:
    def details_of(line: Json) -> Json:
        details = {"input": None, **line}
        if line["type"] == "value_error" and "error" in line.get("ctx", ()):
            details["ctx"] = {"error": ValueError(line["ctx"]["error"])}
        with suppress(KeyError, TypeError):  # Pydantic does not know the type, or needs more.
            if kind.from_exception_data(title, [details]).errors()[0]["msg"] == line["msg"]:
                return details
        custom = sys.modules["pydantic_core"].PydanticCustomError
        return details | {"type": custom(line["type"], line["msg"], line.get("ctx"))}

    error: Exception = kind.from_exception_data(title, [details_of(line) for line in lines])
    return error
