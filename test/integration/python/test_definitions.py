"""Definitions, the namespaces and the pytest fixture."""

import asyncio
import threading
import uuid
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from datetime import datetime, timedelta, timezone
from typing import TYPE_CHECKING

import pytest
from support import DEADLINE

from quorumq import AsyncClient, Client, QuorumQError, TaskFailedError, define_task, task
from quorumq._transport import Transport

if TYPE_CHECKING:
    from decimal import Decimal

    from quorumq import Context

START = datetime(2030, 1, 1, tzinfo=timezone.utc)
HOUR = timedelta(hours=1)

pytestmark = pytest.mark.quorumq(start_at=START, max_chain_length=10)


@dataclass
class Video:
    url: str


@dataclass
class Stamped:
    id: str = field(default_factory=lambda: str(uuid.uuid4()))


@task("cut")
def cut(length: int) -> Video:
    return Video("v" * length)


@pytest.fixture
def client(quorumq_server):
    return quorumq_server.client


@pytest.fixture
def publications(monkeypatch):
    """Calls the functions that a test appends with the body of each publication."""
    listeners, send = [], Transport._send

    async def observe(self, node, request, *rest):
        if request.path == "/definitions" and request.body:
            for listener in listeners:
                listener(request.body)
        return await send(self, node, request, *rest)

    monkeypatch.setattr(Transport, "_send", observe)
    return listeners


def test_what_cannot_be_published_is_refused(client):
    with pytest.raises(TypeError, match="did you mean 'ordered'"):
        define_task("a", queue={"orderd": True})
    with pytest.raises(TypeError, match="max_attempts: must be a constant"):
        define_task("a", max_attempts=lambda _: 1)
    with pytest.raises(ValueError, match="max_attempts must be a constant"):
        define_task("a", options=lambda _: {"max_attempts": 1}).with_({})
    changing = define_task("a", payload=Stamped, schedules={"s": {"every_seconds": 5}})
    with pytest.raises(ValueError, match=r"a: schedules\.s: .*computed anew"):
        client.definitions.publish([changing])


def test_annotations_may_name_later_types_and_those_that_only_mypy_imports(quorumq_server):
    def undo(payload: Later, context: Context): ...

    def price(rate: Decimal | None = None):
        return 5

    @task("deferred", on_cancel=undo)
    def deferred(payload: Later, context: Context = None) -> list[Later]:
        return [Later(payload.count * context.step.run("price", price))]

    @dataclass
    class Later:
        count: int

    quorumq_server.serve(deferred)
    assert quorumq_server.client.tasks.enqueue(deferred, Later(2)).result() == [Later(10)]


def test_a_payload_type_that_only_mypy_imports_is_refused(quorumq_server):
    @task("unresolved")
    def pay(amount: Decimal): ...

    with pytest.raises(TypeError, match=r"pay: name 'Decimal' .* import them at run time"):
        quorumq_server.serve(pay)


def test_an_unpublished_definition_holds_for_its_producers(client):
    pay = define_task("pay", max_attempts=2, run_at=START + HOUR)
    assert client.tasks.enqueue(pay, 1).get().max_attempts == 2
    assert client.tasks.enqueue(pay, 1, delay_seconds=5).get().run_at == START + timedelta(0, 5)
    assert list(client.definitions.list()) == []


def test_the_first_enqueue_makes_the_queue_ordered(client, publications):
    bodies = []
    publications.append(bodies.append)
    ledger = define_task("ledger", queue={"ordered": True}, fairness_key="ada")
    client.tasks.enqueue(ledger, 1)
    assert client.queues.get_settings("ledger")["ordered"] is True
    client.tasks.enqueue_many([ledger.with_(2)])
    assert len(bodies) == 1


def test_a_worker_renews_its_definitions(quorumq_server, publications, monkeypatch):
    renewed, sleep = threading.Event(), asyncio.sleep
    monkeypatch.setattr(asyncio, "sleep", lambda seconds: sleep(min(seconds, 0.01)))
    publications.append(lambda body: b'"renew"' in body and renewed.set())
    quorumq_server.serve(cut)
    assert renewed.wait(DEADLINE)


def test_a_deployment_keeps_an_override_and_removes_a_schedule(quorumq_server, client, caplog):
    old = define_task("a", max_attempts=2, schedules={"s": {"every_seconds": 5}})
    assert client.definitions.publish([old])[0].in_force
    client.queues.update("a", lambda current: {**current, "max_attempts": 7})
    quorumq_server.serve(
        define_task("a", max_attempts=3, limit={"concurrency": 1}).implement(print_)
    )
    assert "overridden the definition: maxAttempts" in caplog.text
    found = client.definitions.get("a")
    assert (found.settings["max_attempts"], found.overrides) == (3, ("maxAttempts",))
    assert found.limits == ({"name": "queue:a", "concurrency": 1},)
    assert list(client.schedules.list()) == []
    client.definitions.delete("a")
    assert client.queues.get_settings("a").keys() <= {"max_attempts"}


def print_(payload):
    return repr(payload)


def test_a_contract_gives_its_types_to_the_handler(quorumq_server, client):
    contract = define_task("show", payload=Video, result=str)
    with pytest.raises(TypeError, match="must have a handler"):
        quorumq_server.serve(contract)
    quorumq_server.serve(contract.implement(print_))
    assert client.tasks.enqueue(contract, Video("u")).result() == "Video(url='u')"


def test_an_update_repeats_its_change_after_a_conflict(client):
    seen = []

    def change(current):
        seen.append(current)
        if len(seen) < 3:
            client.limits.set("api", concurrency=len(seen))
        return {**(current or {}), "rate": 5, "period_seconds": "1m"}

    limit = client.limits.update("api", change)
    assert [one and one["concurrency"] for one in seen] == [None, 1, 2]
    assert (limit.concurrency, limit.rate, limit.period_seconds) == (2, 5, 60)


def test_limits(client):
    client.limits.set("api", key_concurrency=1)
    key = client.limits.set_key("api", "a/b", concurrency=0, for_seconds="1h")
    assert (key.concurrency, key.expires_at) == (0, START + HOUR)
    assert client.limits.get_key("api", "a/b") == key
    assert client.limits.reset_key("api", "a/b").expires_at is None
    assert list(client.limits.list()) == [client.limits.get("api")]
    client.limits.delete("api")
    with pytest.raises(QuorumQError, match="not_found"):
        client.limits.get("api")


def test_queues(quorumq_server, client):
    queues = client.queues
    settings = queues.set("cut", ordered=True, time_limit_seconds="1m")
    assert settings.items() >= {"ordered": True, "time_limit_seconds": 60}.items()
    failing = client.tasks.enqueue("cut", "no number", fairness_key="k")
    client.tasks.enqueue(cut, 1, fairness_key="k")
    queues.pause("cut", "1h")
    queues.close("cut")
    [stats] = queues.list()
    assert (stats.paused_until, stats.closed) == (START + HOUR, True)
    queues.open("cut")
    quorumq_server.serve(cut)
    quorumq_server.advance("1h")
    assert [one.task_id for one in queues.list_blocked_keys("cut")] == [failing.id]
    queues.skip("cut", "k")
    quorumq_server.drain()
    stats = queues.get("cut")
    assert (stats.completed, stats.failed, stats.closed) == (1, 1, False)


def test_schedules(client):
    schedules = client.schedules
    assert schedules.preview(cron="0 * * * *", from_=START + HOUR / 2, count=1) == [START + HOUR]
    made = schedules.set("s", cut.with_(1), cron="0 1 * * *", overlap="allow")
    assert (made.payload, made.next_at) == (1, START + HOUR)
    assert (schedules.pause("s").state, schedules.resume("s").state) == ("paused", "active")
    run = schedules.run("s")
    assert schedules.get("s").last_runs[0].task_id == run.task_id
    runs = schedules.backfill("s", from_=START - 48 * HOUR, to=START)
    assert [one.scheduled_at for one in runs] == [START - 47 * HOUR, START - 23 * HOUR]
    task = client.tasks.get(runs[0].task_id)
    assert (task.schedule, task.scheduled_at) == ("s", START - 47 * HOUR)
    schedules.delete("s")
    assert list(schedules.list()) == []


@pytest.mark.parametrize("length", [3, 300_000], ids=["delivered", "fetched"])
@pytest.mark.parametrize("is_async", [False, True])
def test_a_handler_gets_the_typed_results_of_its_dependencies(quorumq_server, length, is_async):
    def measure(_, context):
        return len(context.results["video"].url)

    async def measure_async(_, context):
        return measure(_, context)

    publish = task("publish", after={"video": cut})(measure_async if is_async else measure)
    quorumq_server.serve(cut, publish)
    tasks = {"video": cut.with_(length), "publish": publish.with_({})}
    assert quorumq_server.client.workflows.create(tasks).tasks["publish"].result() == length


def test_a_dependent_task_exists_only_in_a_workflow(quorumq_server, client):
    publish = task("publish", after={"video": cut})(print_)
    with pytest.raises(ValueError, match="must be part of a workflow"):
        client.tasks.enqueue(publish, {})
    with pytest.raises(ValueError, match="on_failure cannot be run"):
        publish.with_({}, after=[{"name": "video", "on_failure": "run"}])
    quorumq_server.serve(publish)
    with pytest.raises(TaskFailedError, match=r"results\.video: missing"):
        client.tasks.enqueue("publish", {}).result()


def test_workflows(client):
    workflows, keyed = client.workflows, define_task("cut", idempotency_key="unused")
    first = workflows.create({"a": keyed.with_(1)}, id="w", deadline_seconds="1h")
    again = workflows.create({"a": keyed.with_(1)}, id="w")
    assert (first.duplicate, again.duplicate, again.tasks["a"].id) == (
        False,
        True,
        first.tasks["a"].id,
    )
    with pytest.raises(QuorumQError, match="idempotency_conflict"):
        workflows.create({"other": cut.with_(1)}, id="w")
    workflows.add_tasks("w", {"b": {"queue": "cut", "payload": 2, "after": ["a"]}})
    assert [(one.name, one.state) for one in first.get().tasks] == [
        ("a", "ready"),
        ("b", "waiting"),
    ]
    assert first.get().deadline == START + HOUR
    first.cancel()
    assert [one.id for one in workflows.list("canceled")] == ["w"]
    assert workflows.retry("w").state == "active"


def test_the_async_client_in_an_async_test(quorumq_server):
    @task("when")
    async def when(_, context) -> datetime:
        return context.now()

    async def main():
        async with AsyncClient() as client, client.create_worker(tasks=[when]):
            await client.queues.update("when", lambda current: {**current, "max_attempts": 1})
            workflow = await client.workflows.create({"a": when.with_({}, delay_seconds="1h")})
            with pytest.raises(RuntimeError, match="await adrain"):
                quorumq_server.drain()
            await quorumq_server.aadvance("2h")
            assert await workflow.tasks["a"].result() == START + HOUR
            assert [one.state async for one in client.workflows.list()] == ["completed"]

    asyncio.run(main())


def test_a_sleep_of_a_month_takes_two_executions(quorumq_server, client):
    executions = []

    @task("trial")
    def trial(_, context) -> Video:
        executions.append(context.now())
        context.step.sleep("trial", "30 days")
        return context.step.invoke(task("cut", max_attempts=1)(cut.handler), 1)

    quorumq_server.serve(trial, cut)
    handle = client.tasks.enqueue(trial, {})
    with pytest.raises(TimeoutError, match="advance the test server's clock"):
        handle.result()
    quorumq_server.advance("30d")
    assert handle.result() == Video("v")
    assert set(executions) == {START, START + timedelta(days=30)}


def test_time_passes_for_sleeps_on_threads(quorumq_server, client):
    @task("naps")
    def naps(_, context) -> int:
        with ThreadPoolExecutor() as pool:
            return len(list(pool.map(context.step.sleep, ["a", "b"], ["1d", "1d"])))

    quorumq_server.serve(naps)
    handle = client.tasks.enqueue(naps, {})
    quorumq_server.advance("1d")
    assert handle.result() == 2


def test_every_client_reaches_the_test_server_and_handlers_wait_for_a_drain(quorumq_server):
    quorumq_server.serve(cut)
    with Client("http://production.invalid") as client:
        client.tasks.enqueue(cut, 1)
    assert [one.state for one in quorumq_server.enqueued(cut)] == ["ready"]
    quorumq_server.drain()
    assert quorumq_server.enqueued(state="ready") == []


def test_an_endless_chain_is_reported_but_not_a_long_queue(quorumq_server, client):
    quorumq_server.serve(
        cut, task("again")(lambda n: client.tasks.enqueue("again", n).id), concurrency=1
    )
    client.tasks.enqueue_many(cut.with_(1) for _ in range(15))
    quorumq_server.drain()
    client.tasks.enqueue("again", 1)
    with pytest.raises(TimeoutError, match="tasks keep creating tasks"):
        quorumq_server.drain()
