"""The options of tasks and workers, and their JSON form."""

import difflib
import json
import math
import re
from collections.abc import Collection, Iterable, Mapping, Sequence
from datetime import UTC, datetime, timedelta
from typing import Any, Literal, TypeAlias, TypedDict

Duration: TypeAlias = float | str | timedelta
"""A number of seconds, a timedelta, or a string such as "500ms", "5m" or "1h30m"."""

StepDuration: TypeAlias = str | timedelta
"""A timedelta, or a string such as "500ms" or "1 day". A number would lack its unit."""

BackoffPolicy: TypeAlias = Literal[
    "exp_full_jitter", "exp_equal_jitter", "exponential", "linear", "fixed"
]

# The server's limit.
DELAY_SECONDS_MAX = 10 * 365 * 86_400


class EnqueueOptions(TypedDict, total=False):
    """The fields of POST /v1/tasks in snake case. None means that an option is not set."""

    priority: int | None
    max_attempts: int | None
    delay_seconds: Duration | None
    run_at: datetime | None
    idempotency_key: str | None
    """A repeat returns the first task, or fails if its queue or payload differs."""
    fairness_key: str | None
    cost: int | None
    tags: Sequence[str] | None
    attributes: Mapping[str, Any] | None
    webhook: str | None
    trace_parent: str | None
    trace_state: str | None
    time_limit_seconds: Duration | None
    lease_seconds: Duration | None
    start_within_seconds: Duration | None
    backoff_policy: BackoffPolicy | None
    backoff_seconds: Duration | None
    backoff_max_seconds: Duration | None
    max_crashes: int | None
    done_retention_seconds: Duration | None
    failed_retention_seconds: Duration | None
    unique_key: str | None
    unique_for: Literal["waiting", "unfinished"] | None
    unique_seconds: Duration | None
    on_duplicate: Literal["keep", "replace", "postpone", "reject"] | None
    max_delay_seconds: Duration | None
    batch_id: str | None


class RunOptions(TypedDict, total=False):
    """How a step is retried. Each option defaults to the task's."""

    max_attempts: int | None
    backoff_policy: BackoffPolicy | None
    backoff_seconds: Duration | None
    backoff_max_seconds: Duration | None
    time_limit_seconds: Duration | None
    """Of each attempt, 0.001..86,400."""


class WorkerOptions(TypedDict, total=False):
    """The settings of a worker. None means that an option is not set."""

    concurrency: int | None
    """The maximum number of handlers that run at the same time, 1..1000. Defaults to 10."""
    lease_seconds: Duration | None
    """1..86,400. Defaults to the setting of the task, its queue or the server."""
    time_limit_seconds: Duration | None
    """0.001..86,400, for tasks without their own time limit. Defaults to no limit."""
    grace_seconds: Duration | None
    """How long running handlers may continue when the worker stops. Defaults to 20."""
    worker_id: str | None
    """The name shown with the worker's tasks. Defaults to the host name and process id."""


_ENCODER = json.JSONEncoder(allow_nan=False, ensure_ascii=False, separators=(",", ":"))
_UNITS = {
    "w|weeks?": 604_800,
    "d|days?": 86_400,
    "h|hours?": 3600,
    "m|minutes?|mins?": 60,
    "s|seconds?|secs?": 1,
    "ms|milliseconds?": 0.001,
}
_DURATION = re.compile(
    "".join(rf"(?:([0-9]+(?:\.[0-9]+)?) ?(?:{unit})(?: (?=[0-9]))?)?" for unit in _UNITS)
)


def to_seconds(name: str, value: object, low: float = 0, high: float = math.inf) -> float:
    """Converts a Duration. Raises ValueError if it is malformed or out of range."""
    seconds = math.nan
    if isinstance(value, timedelta):
        seconds = value.total_seconds()
    elif isinstance(value, int | float) and not isinstance(value, bool):
        seconds = value
    elif isinstance(value, str) and value and (match := _DURATION.fullmatch(value)):
        parts = zip(match.groups(), _UNITS.values(), strict=True)
        seconds = round(sum(float(count or 0) * unit for count, unit in parts), 6)
    if not math.isfinite(seconds):
        rule = 'a number of seconds, a timedelta, or a duration such as "30s", "5m" or "1h30m"'
        raise ValueError(f"{name}: must be {rule}, not {value!r}")
    if not low <= seconds <= high:
        rule = f"at least {low}" if high == math.inf else f"{low} to {high}"
        raise ValueError(f"{name}: must be {rule} seconds, not {value!r}")
    return int(seconds) if seconds == int(seconds) else seconds


def to_step_seconds(name: str, value: object) -> float:
    """Converts a StepDuration. A computed one may be negative, which means no wait."""
    if isinstance(value, timedelta):
        return max(value.total_seconds(), 0)
    if not (isinstance(value, str) and value.strip("-") and _DURATION.fullmatch(value.lstrip("-"))):
        rule = 'a timedelta, or a text such as "5s", "500ms" or "1 day"'
        raise ValueError(f"{name}: needs a unit: pass {rule}, not {value!r}")
    return 0 if value.startswith("-") else to_seconds(name, value)


def check_names(given: Iterable[str], known: Collection[str]) -> None:
    """Raises TypeError for an unknown option, and suggests the most similar one."""
    for name in given:
        if name not in known:
            similar = [one for one in known if one == f"{name}_seconds" or one.endswith(f"_{name}")]
            similar = similar or difflib.get_close_matches(name, known, n=1)
            hint = f"; did you mean {' or '.join(map(repr, similar))}?" if similar else ""
            raise TypeError(f"unknown option {name!r}{hint}")


def camel_case(name: str) -> str:
    return re.sub(r"_(.)", lambda match: match[1].upper(), name)


def encode_options(options: Mapping[str, object]) -> dict[str, Any]:
    """Converts EnqueueOptions to request fields. The server checks their ranges."""
    check_names(options, EnqueueOptions.__annotations__)
    return {
        camel_case(name): _encode_option(name, value)
        for name, value in options.items()
        if value is not None
    }


def _encode_option(name: str, value: object) -> object:
    if name.endswith("_seconds"):
        return to_seconds(name, value)
    if name == "run_at":
        return encode_time(name, value)
    if name == "tags":
        if isinstance(value, str) or not isinstance(value, Iterable):
            raise TypeError(f"tags: must be a list of strings, not {value!r}")
        return list(value)
    if name == "attributes":
        if not isinstance(value, Mapping):
            raise TypeError(f"attributes: must be a mapping, not {value!r}")
        return dict(value)
    return value


def encode_time(name: str, value: object) -> str:
    if not isinstance(value, datetime) or value.utcoffset() is None:
        raise ValueError(f"{name}: must be a datetime with a time zone, not {value!r}")
    # As in the TypeScript SDK, because the text is part of a definition's version.
    rounded_up = value.astimezone(UTC) + timedelta(microseconds=-value.microsecond % 1000)
    return rounded_up.isoformat(timespec="milliseconds").replace("+00:00", "Z")


def encode_json(value: object) -> bytes:
    """Raises TypeError or ValueError for a value that JSON cannot represent."""
    return _ENCODER.encode(value).encode()
