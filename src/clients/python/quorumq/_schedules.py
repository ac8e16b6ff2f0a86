"""`client.schedules`."""

from collections.abc import AsyncIterator, Sequence
from dataclasses import dataclass, field, replace
from datetime import datetime
from typing import Any, Literal, Unpack

from ._calls import TaskInput, new_task_of
from ._namespace import Namespace, blocking, blocking_list, given, items_of, parse, path_of
from ._options import encode_time
from ._records import Json, value_of
from ._settings import Overlap, ScheduleOptions, Timing, encode_settings


@dataclass(frozen=True)
class ScheduleRun:
    """A run that has created its task."""

    task_id: str
    scheduled_at: datetime
    manual: bool


@dataclass(frozen=True)
class RequestedRun:
    """The response to `run` or `backfill`."""

    outcome: Literal["created", "waiting", "skipped"]
    task_id: str | None
    scheduled_at: datetime
    canceled_task_ids: tuple[str, ...]


@dataclass(frozen=True)
class Schedule:
    """A schedule at the time when it was read."""

    name: str
    queue: str
    payload: Any
    cron: str | None
    rrule: str | None
    every_seconds: float | None
    times: tuple[datetime, ...]
    time_zone: str
    overlap: Overlap
    state: Literal["active", "waiting", "blocked", "paused", "finished"]
    blocked_reason: str | None
    next_at: datetime | None
    run_count: int
    waiting_runs: int
    last_runs: tuple[ScheduleRun, ...]
    raw: Json = field(repr=False)
    """All fields, as the HTTP API returned them."""


class _Schedules(Namespace):
    def _parse(self, record: Json) -> Schedule:
        return replace(parse(Schedule, record), payload=value_of(record, "payload"))


class AsyncSchedules(_Schedules):
    """`AsyncClient.schedules`. Changes require the role `producer`."""

    async def set(self, name: str, task: TaskInput, **options: Unpack[ScheduleOptions]) -> Schedule:
        """Creates or edits a schedule. `task` has the form that `enqueue_many` takes."""
        new = new_task_of(task)
        new.check_independent()
        path, timing = path_of("/schedules/{}", name), encode_settings(ScheduleOptions, options)
        with self._transport.pipeline.creating("schedule", [new.member()]) as [fields]:
            return self._parse(await self._call("PUT", path, {**fields, **timing}))

    async def get(self, name: str) -> Schedule:
        """Reads one schedule."""
        return self._parse(await self._call("GET", path_of("/schedules/{}", name)))

    def list(self) -> AsyncIterator[Schedule]:
        """Reads all schedules, by name."""
        items = items_of(self._transport, "/schedules", "schedules")
        return (self._parse(one) async for one in items)

    async def delete(self, name: str) -> None:
        """Deletes a schedule, but not the tasks that it has created."""
        await self._call("DELETE", path_of("/schedules/{}", name))

    async def pause(self, name: str) -> Schedule:
        """Stops creating tasks until `resume`."""
        return self._parse(await self._call("POST", path_of("/schedules/{}/pause", name)))

    async def resume(self, name: str) -> Schedule:
        """Continues at the next run time. Runs that were due in the meantime are skipped."""
        return self._parse(await self._call("POST", path_of("/schedules/{}/resume", name)))

    async def run(self, name: str, *, overlap: Overlap | None = None) -> RequestedRun:
        """Requests a run now, in addition to the scheduled ones."""
        path = path_of("/schedules/{}/run", name)
        record = await self._call("POST", path, given(overlap=overlap), is_repeatable=False)
        return parse(RequestedRun, record)

    async def backfill(
        self, name: str, *, from_: datetime, to: datetime, overlap: Overlap | None = None
    ) -> Sequence[RequestedRun]:
        """Requests a run for each time in a past range. A repeat returns the same tasks."""
        fields = given(to=encode_time("to", to), overlap=overlap)
        start: str | None = encode_time("from_", from_)
        runs = []
        while start is not None:
            path = path_of("/schedules/{}/backfill", name)
            page = await self._call("POST", path, fields | {"from": start})
            runs += [parse(RequestedRun, one) for one in page["runs"]]
            start = page.get("next")
        return runs

    async def preview(
        self, *, from_: datetime | None = None, count: int | None = None, **timing: Unpack[Timing]
    ) -> Sequence[datetime]:
        """Returns the next run times of a rule, without saving anything."""
        fields = encode_settings(Timing, timing) | given(count=count)
        if from_ is not None:
            fields["from"] = encode_time("from_", from_)
        response = await self._call("POST", "/schedules/preview", fields)
        return [datetime.fromisoformat(one) for one in response["times"]]


class Schedules(_Schedules):
    """`Client.schedules`. Changes require the role `producer`."""

    set = blocking(AsyncSchedules.set)
    get = blocking(AsyncSchedules.get)
    list = blocking_list(AsyncSchedules.list)
    delete = blocking(AsyncSchedules.delete)
    pause = blocking(AsyncSchedules.pause)
    resume = blocking(AsyncSchedules.resume)
    run = blocking(AsyncSchedules.run)
    backfill = blocking(AsyncSchedules.backfill)
    preview = blocking(AsyncSchedules.preview)
