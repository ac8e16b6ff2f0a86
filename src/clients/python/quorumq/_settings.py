"""The settings of queues, limits and schedules, and their JSON form."""

import re
from collections.abc import Mapping, Sequence
from datetime import datetime
from typing import Any, Literal, TypeAlias, TypedDict

from ._options import BackoffPolicy, Duration, camel_case, check_names, encode_time, to_seconds

Overlap: TypeAlias = Literal["allow", "skip", "wait", "cancel"]


class QueueDefaults(TypedDict, total=False):
    """The options of a task that its queue can provide."""

    max_attempts: int | None
    time_limit_seconds: Duration | None
    lease_seconds: Duration | None
    backoff_policy: BackoffPolicy | None
    backoff_seconds: Duration | None
    backoff_max_seconds: Duration | None
    done_retention_seconds: Duration | None
    failed_retention_seconds: Duration | None
    start_within_seconds: Duration | None
    max_crashes: int | None


class DeclaredQueue(TypedDict, total=False):
    """The settings of a queue that are no options of a task."""

    key_weights: Sequence[str] | None
    breaker_failures: int | None
    key_breaker_failures: int | None
    breaker_seconds: Duration | None
    copy_to: Sequence[str] | None
    webhook: str | None
    webhook_states: Sequence[Literal["completed", "failed", "canceled", "expired"]] | None
    priorities: Sequence[int] | None
    dead_letter_queue: str | None
    ordered: bool | None
    requires_fairness_key: bool | None
    on_failure: Literal["block", "skip"] | None
    max_completed: int | None
    max_failed: int | None
    requeue_expired_leases: bool | None


class QueueSettings(QueueDefaults, DeclaredQueue, total=False):
    """An absent setting follows the queue's definition, or else the server."""

    limits: Sequence[str] | None
    single_shard: bool | None
    keys_are_external_ids: bool | None
    event_log_size: int | None
    max_leased: int | None
    max_starts: int | None
    starts_period_seconds: Duration | None
    warnings: Sequence[str] | None
    """Reported by the server, and ignored in a request."""


class _Rule(TypedDict, total=False):
    concurrency: int | None
    rate: int | None
    period_seconds: Duration | None
    burst: int | None


class LimitSettings(_Rule, total=False):
    """The rule for all tasks, and that for the tasks of each fairness key."""

    key_concurrency: int | None
    key_rate: int | None
    key_period_seconds: Duration | None
    key_burst: int | None


class KeyOverride(_Rule, total=False):
    """The rule for one fairness key."""

    for_seconds: Duration | None
    """Makes the override temporary."""


class DeclaredLimit(LimitSettings, total=False):
    name: str | None
    """Definitions that use the same name share the limit. Alone, it refers to an existing one."""


class Timing(TypedDict, total=False):
    """Set exactly one of `cron`, `rrule`, `every_seconds` and `times`."""

    cron: str | None
    rrule: str | None
    every_seconds: Duration | None
    times: Sequence[datetime] | None
    time_zone: str | None
    start_at: datetime | None
    end_at: datetime | None
    skipped_time: Literal["run", "skip"] | None
    repeated_time: Literal["once", "twice"] | None


class ScheduleOptions(Timing, total=False):
    """The options of a schedule. Those of its tasks are given with the task."""

    spread_seconds: Duration | None
    overlap: Overlap | None
    missed: Literal["skip", "once", "all"] | None
    missed_within_seconds: Duration | None
    max_runs: int | None


class DeclaredSchedule(ScheduleOptions, total=False):
    payload: Any
    """The payload of each run. Defaults to {}."""


def encode_settings(kind: type, given: Mapping[str, object]) -> dict[str, Any]:
    """Converts one of the types above to request fields. The server checks their ranges."""
    if not isinstance(given, Mapping):
        raise TypeError(f"expected a dict of {kind.__name__}, not {given!r}")
    check_names(given, kind.__annotations__)
    return {camel_case(name): _encode(name, one) for name, one in given.items() if one is not None}


def _encode(name: str, value: Any) -> object:
    if name.endswith("_seconds"):
        return to_seconds(name, value)
    if name.endswith("_at"):
        return encode_time(name, value)
    return [encode_time(name, one) for one in value] if name == "times" else value


def decode_settings(kind: type, record: Mapping[str, object]) -> Any:
    """Returns the fields of a response that belong to one of the types above."""
    named = {re.sub("(?=[A-Z])", "_", name).lower(): one for name, one in record.items()}
    return {name: one for name, one in named.items() if name in kind.__annotations__}
