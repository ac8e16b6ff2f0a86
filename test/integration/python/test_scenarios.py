"""Runs the scenarios that every SDK must pass. unit/testing/scenarios.test.ts describes them."""

import json
import re
from datetime import datetime, timezone
from pathlib import Path

import pytest

from quorumq import FailTask, define_task

SCENARIOS = json.loads((Path(__file__).parents[2] / "fixtures/scenarios.json").read_bytes())
START = datetime(2030, 1, 1, tzinfo=timezone.utc)


def pythonic(value):
    """Converts names to snake case, and times to datetimes."""
    if isinstance(value, dict):
        return {re.sub("(?=[A-Z])", "_", k).lower(): pythonic(v) for k, v in value.items()}
    if isinstance(value, list):
        return [pythonic(one) for one in value]
    is_time = isinstance(value, str) and re.match(r"\d{4}-\d\d-\d\dT", value)
    return datetime.fromisoformat(value) if is_time else value


def define(definitions, name, options=None, after=None, **declared):
    after = {key: definitions[queue] for key, queue in (after or {}).items()}
    return define_task(name, after=after, **(options or {}), **declared)


def perform(server, definitions, kind, name=None, settings=None, **action):
    def task_of(queue, payload, options=None, producer=...):
        if producer is None:
            return {"queue": queue, "payload": payload, **(options or {})}
        definition = definitions[queue] if producer is ... else define(definitions, **producer)
        return definition.with_(payload, **(options or {}))

    client = server.client
    calls = {
        "advance": lambda duration: server.advance(duration),
        "enqueue": lambda task: client.tasks.enqueue_many([task_of(**task)]),
        "createWorkflow": lambda tasks: client.workflows.create(
            {key: task_of(**one) for key, one in tasks.items()}
        ),
        "setSchedule": lambda task: client.schedules.set(name, task_of(**task), **settings),
        "pauseSchedule": lambda: client.schedules.pause(name),
        "updateQueue": lambda: client.queues.update(name, lambda old: old | settings),
        "pauseQueue": lambda: client.queues.pause(name),
        "resumeQueue": lambda: client.queues.resume(name),
        "updateLimit": lambda: client.limits.update(name, lambda old: old | settings),
        "resetDefinition": lambda: client.definitions.reset(name),
    }
    calls[kind](**action)


@pytest.mark.quorumq(start_at=START)
@pytest.mark.parametrize("scenario", pythonic(SCENARIOS), ids=lambda one: one["name"])
def test_scenario(quorumq_server, scenario):
    attempts, definitions = [], {}

    def handler(payload, context):
        seconds = (context.now() - START).total_seconds()
        given = "".join(f" {name}={result}" for name, result in context.results.items())
        attempts.append(f"{seconds:g}s {payload['id']} #{context.attempt}{given}")
        if payload.get("is_permanent"):
            raise FailTask("as requested")
        if context.attempt <= payload.get("failures", 0):
            raise RuntimeError("as requested")
        return payload["id"].upper()

    for declared in scenario["definitions"]:
        definitions[declared["name"]] = define(definitions, **declared).implement(handler)
    quorumq_server.serve(*definitions.values())
    for action in scenario["actions"]:
        perform(quorumq_server, definitions, **action)
    assert attempts == scenario["attempts"]
    for queue, version in scenario.get("versions", {}).items():
        assert quorumq_server.client.definitions.get(queue).version == version
