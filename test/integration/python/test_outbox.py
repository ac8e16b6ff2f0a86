"""`enqueue` with `tx`. DATABASE_URL names PostgreSQL, and BOUNCER_URL PgBouncer in front of it."""

import asyncio
import gc
import json
import os
import uuid
from contextlib import asynccontextmanager, contextmanager, nullcontext
from datetime import datetime, timedelta, timezone
from inspect import isawaitable
from pathlib import Path

import psycopg
import pydantic
import pytest
import sqlalchemy
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine
from sqlalchemy.orm import Session, scoped_session, sessionmaker

import quorumq
from quorumq import AsyncClient, Client, EnqueueOptions, QuorumQError, define_task, task
from quorumq._options import camel_case

URL, BOUNCER = os.environ["DATABASE_URL"], os.environ["BOUNCER_URL"]
NOWHERE = "http://127.0.0.1:1"


@task("echo")
def echo(payload):
    return payload


@pytest.fixture
def quorumq_outbox():
    return URL


@pytest.fixture
def tx():
    with psycopg.connect(URL) as connection:
        yield connection
        connection.rollback()


def engine_of(create, url, driver="psycopg", **options):
    url = url.replace("postgres:", f"postgresql+{driver}:")
    return create(url, poolclass=sqlalchemy.NullPool, **options)


async def value(given):
    return await given if isawaitable(given) else given


@asynccontextmanager
async def opened(kind, url=URL, *, autocommit=False):
    """Yields a client, a `tx`, and the object that commits it."""
    options = {"isolation_level": "AUTOCOMMIT"} if autocommit else {}
    if "psycopg" in kind:
        connect = (psycopg.AsyncConnection if "async" in kind else psycopg.Connection).connect
        owner = await value(connect(url, autocommit=autocommit, row_factory=psycopg.rows.dict_row))
    elif "async" in kind:
        driver = "asyncpg" if "asyncpg" in kind else "psycopg"
        engine = engine_of(
            create_async_engine, URL if "asyncpg" in kind else url, driver, **options
        )
        owner = AsyncSession(engine) if "Session" in kind else await engine.connect()
    else:
        engine = engine_of(sqlalchemy.create_engine, url, **options)
        owner = Session(engine) if "Session" in kind else engine.connect()
        owner = scoped_session(sessionmaker(engine)) if "scoped" in kind else owner
    client = AsyncClient(NOWHERE) if "async" in kind else Client(NOWHERE)
    try:
        yield client, owner.cursor() if "cursor" in kind else owner, owner
    finally:
        await value(owner.close())
        await value(client.close())


KINDS = ["psycopg", "psycopg cursor", "Session", "Connection"]
KINDS += [*(f"async {one}" for one in KINDS), "scoped Session", "asyncpg Session"]


def payloads(server, queue="echo"):
    server.drain()
    return sorted((one.payload for one in server.enqueued(queue)), key=repr)


def test_exactly_the_committed_tasks_run_behind_pgbouncer(quorumq_server):
    odd = {"text": "\0 %s :q '\\ é {,}", "big": 2**60, "at": datetime.now(timezone.utc), 1: b"\xff"}

    async def check(kind):
        async with opened(kind, BOUNCER) as (client, tx, owner):
            lost = await value(client.tasks.enqueue(echo, "lost", tx=tx))
            await value(owner.rollback())
            one = await value(client.tasks.enqueue(echo, odd, tx=tx))
            tasks = [echo.with_([]), {"queue": "echo", "payload": "NULL"}]
            many = await value(client.tasks.enqueue_many(tasks, tx=tx))
            assert await value(client.tasks.enqueue_many([], tx=tx)) == []
            with pytest.raises(TimeoutError, match="has not committed"):
                await value(one.created())
            await value(owner.commit())
            assert [await value(each.result()) for each in (one, *many)] == [odd, [], "NULL"], kind
            with pytest.raises(TimeoutError, match="has not committed"):
                await value(lost.get())

    quorumq_server.serve(echo)
    for kind in KINDS:
        asyncio.run(check(kind))
    assert len(payloads(quorumq_server)) == 3 * len(KINDS)


def test_autocommit_is_refused_outside_a_transaction(quorumq_server):
    async def check(kind):
        async with opened(kind, autocommit=True) as (client, tx, owner):
            with pytest.raises(QuorumQError, match="not an open transaction"):
                await value(client.tasks.enqueue(echo, kind, tx=tx))

    for kind in KINDS:
        asyncio.run(check(kind))
    with psycopg.connect(URL, autocommit=True, cursor_factory=psycopg.RawCursor) as connection:
        for _ in range(2):
            with connection.transaction():
                quorumq_server.client.tasks.enqueue(echo, "in time", tx=connection)
        with pytest.raises(QuorumQError, match="not an open transaction"):
            quorumq_server.client.tasks.enqueue(echo, "late", tx=connection)
    assert payloads(quorumq_server) == ["in time"] * 2


def test_a_coroutine_that_outlives_its_transaction_does_not_join_the_next(quorumq_server):
    async def check():
        async with opened("async psycopg") as (client, tx, _):
            await client.tasks.enqueue(echo, "first", tx=tx)
            late = asyncio.create_task(client.tasks.enqueue(echo, "late", tx=tx))
            await asyncio.create_task(tx.rollback())
            with pytest.raises(QuorumQError, match="not an open transaction"):
                await late
            await asyncio.gather(*(client.tasks.enqueue(echo, i, tx=tx) for i in range(5)))
            rows = await tx.execute("SELECT payload FROM quorumq.outbox ORDER BY id")
            assert [row["payload"] async for row in rows] == [0, 1, 2, 3, 4]

    asyncio.run(check())


def test_a_late_call_on_a_session_is_reported(quorumq_server, caplog):
    enqueue = quorumq_server.client.tasks.enqueue
    with Session(engine_of(sqlalchemy.create_engine, URL)) as session:
        for end in (session.commit, session.rollback):
            enqueue(echo, end.__name__, tx=session)
            end()
        gc.collect()
        assert caplog.text == ""
        enqueue(echo, "late", tx=session)
    gc.collect()
    assert "neither committed nor rolled back" in caplog.text
    assert payloads(quorumq_server) == ["commit"]


@pytest.mark.parametrize("kind", KINDS)
def test_the_client_must_match_tx(kind):
    async def check():
        async with opened(kind) as (_, tx, _):
            other = Client(NOWHERE) if "async" in kind else AsyncClient(NOWHERE)
            with pytest.raises(TypeError, match=r"so it needs an? (Async)?Client"):
                await value(other.tasks.enqueue(echo, 1, tx=tx))

    asyncio.run(check())


def test_other_objects_are_refused_including_none():
    engine, tasks = sqlalchemy.create_engine("sqlite://"), Client(NOWHERE).tasks
    with engine.connect() as sqlite:
        for other in (None, "default", engine, sqlite):
            with pytest.raises(TypeError, match="tx: must"):
                tasks.enqueue(echo, 1, tx=other)
            with pytest.raises(TypeError, match="tx: must"):
                tasks.enqueue_many([], tx=other)


def test_known_obstacles_leave_the_transaction_usable(quorumq_server, tx):
    def refused(connection, code, text):
        with pytest.raises(QuorumQError, match=text) as caught:
            quorumq_server.client.tasks.enqueue(echo, 1, tx=connection)
        assert caught.value.code == code
        connection.execute("SELECT 1")

    # What the client has learned about one connection does not apply to another.
    with psycopg.connect(URL) as verified:
        quorumq_server.client.tasks.enqueue(echo, 1, tx=verified)
    with psycopg.connect(URL, dbname="template1") as empty:
        refused(empty, "precondition_failed", "quorumq relay migrate")
    tx.execute("SET TRANSACTION READ ONLY")
    refused(tx, "precondition_failed", "read-only")
    tx.rollback()
    tx.execute("CREATE ROLE app")
    for grant in ("USAGE ON SCHEMA quorumq", "INSERT ON quorumq.outbox"):
        tx.execute("SET ROLE app")
        refused(tx, "permission_denied", "its role needs")
        tx.execute(f"RESET ROLE; GRANT {grant} TO app; SET ROLE app")
    quorumq_server.client.tasks.enqueue(echo, 1, tx=tx)


def test_a_failed_statement_is_reported_even_if_its_error_is_caught(quorumq_server, tx, caplog):
    tx.execute("ALTER TABLE quorumq.outbox ADD CHECK (queue <> 'echo')")
    with pytest.raises(psycopg.errors.CheckViolation):
        quorumq_server.client.tasks.enqueue(echo, "secret", tx=tx)
    assert "enqueue with tx has failed" in caplog.text and "secret" not in caplog.text


def test_options_are_checked_by_the_rules_of_the_server():
    """A valid task gets as far as the check of `tx`."""

    def accepts(payload, **options):
        with pytest.raises((QuorumQError, TypeError, ValueError)) as caught:
            tasks.enqueue("q", payload, tx=None, **options)
        return str(caught.value).startswith("tx: ")

    tasks, table = Client(NOWHERE).tasks, json.loads(Path("cases.json").read_text())
    names, outcomes = {camel_case(one): one for one in EnqueueOptions.__annotations__}, set()
    for case in (one for one in table["cases"] if one["options"].keys() <= names.keys()):
        options = {names[name]: one for name, one in case["options"].items()}
        if "run_at" in options:
            options["run_at"] = datetime.fromisoformat(options["run_at"])
        assert accepts(1, **options) == case["isValid"], str(case)[:200]
        outcomes |= {(name, case["isValid"]) for name in options}
    assert len(outcomes) == 2 * len(names) - 1  # No batch id is valid.
    longest = "a" * (table["payloadBytesMax"] - 2)
    assert [accepts(one) for one in (longest, f"{longest}a", None)] == [True, False, False]
    assert not accepts(1, attributes={"rounded": 2**53 + 1})


def test_what_the_server_would_refuse_is_reported(quorumq_server, tx):
    tasks = quorumq_server.client.tasks
    with pytest.raises(QuorumQError, match="may have 1048576"):
        tasks.enqueue(echo, "a" * 2**20, tx=tx)
    first = tasks.enqueue(echo, 1, idempotency_key="k")
    other = tasks.enqueue(echo, 2, idempotency_key="k", tx=tx)
    tx.commit()
    with pytest.raises(QuorumQError, match="was refused"):
        quorumq_server.drain()
    with pytest.raises(QuorumQError, match="belongs to .*, with another payload"):
        other.cancel()
    assert first.get().state == "ready"


def test_one_invalid_task_prevents_all_of_a_call(quorumq_server, tx):
    tasks = quorumq_server.client.tasks
    with pytest.raises(QuorumQError, match="priority"):
        tasks.enqueue_many([echo.with_(1), echo.with_(2, priority=10)], tx=tx)
    tasks.enqueue(echo, 3, tx=tx)
    tx.commit()
    assert payloads(quorumq_server) == [3]


class Stamp(quorumq.Middleware):
    @contextmanager
    def enqueue(self, call):
        call.attributes["source"] = call.source
        yield


CODEC = quorumq.aes_gcm_codec([bytes(32)])


@pytest.mark.quorumq(middleware=[Stamp()], codec=CODEC)
def test_a_task_has_the_fields_of_a_plain_enqueue(quorumq_server, tx):
    tasks = quorumq_server.client.tasks
    definition = define_task("all", max_attempts=7, backoff_seconds=3, queue={"ordered": True})
    options = {
        "priority": 3,
        "run_at": quorumq_server.now() + timedelta(hours=1),
        "fairness_key": "a",
        "tags": ["x"],
        "attributes": {"a": 1},
        "trace_parent": f"00-{'1' * 32}-{'2' * 16}-01",
        "time_limit_seconds": "1m",
    }
    handle = tasks.enqueue(definition, "secret", tx=tx, **options)
    assert "secret" not in str(tx.execute("SELECT * FROM quorumq.outbox").fetchall())
    tx.commit()
    relayed = handle.get()
    assert quorumq_server.client.definitions.get("all").settings["ordered"]
    plain = tasks.enqueue(definition, "secret", **options | {"fairness_key": "b"}).get()
    assert relayed.raw == {**plain.raw, "id": relayed.id, "fairnessKey": "a"}
    assert (relayed.payload, relayed.attributes) == ("secret", {"a": 1, "source": "enqueue"})


class Order(pydantic.BaseModel):
    number: int
    nonce: str = pydantic.Field(default_factory=lambda: str(uuid.uuid4()))


def test_a_repeated_key_conflicts_only_for_another_payload(quorumq_server, tx):
    orders = define_task("orders", payload=Order)
    for client, key, number in [
        *((quorumq_server.client, "plain", number) for number in (1, 1, 2)),
        *[(Client(codec=CODEC), "encoded", 3)] * 2,
    ]:
        client.tasks.enqueue(orders, Order(number=number), tx=tx, idempotency_key=key)
        tx.commit()
        with pytest.raises(QuorumQError, match="was refused") if number == 2 else nullcontext():
            quorumq_server.drain()
    refused = tx.execute("SELECT payload->'number' FROM quorumq.outbox_deferred").fetchall()
    assert refused == [(2,)]


def test_a_handle_acts_on_its_task_or_explains_why_it_cannot(quorumq_server, tx):
    tasks = quorumq_server.client.tasks
    handle = tasks.enqueue(echo, 1, tx=tx)
    unique = tasks.enqueue(echo, 2, tx=tx, unique_key="k")
    tx.commit()
    with pytest.raises(AttributeError, match="store its idempotency_key"):
        _ = handle.id
    with pytest.raises(ValueError, match="the task has no handle"):
        unique.get()
    again = tasks.handle(echo, idempotency_key=handle.idempotency_key)
    assert again.signal("go").task_id == handle.created().id
    assert (handle.cancel().state, list(handle.output())) == ("canceled", [])
    assert payloads(quorumq_server) == [1, 2]


def test_a_drain_runs_the_tasks_that_handlers_commit(quorumq_server):
    @task("count")
    def count(left):
        with psycopg.connect(URL) as tx:
            handle = left and quorumq_server.client.tasks.enqueue(count, left - 1, tx=tx)
        return handle.created().id if left == 1 else None

    quorumq_server.serve(count)
    quorumq_server.client.tasks.enqueue(count, 3)
    quorumq_server.drain()
    assert len(quorumq_server.enqueued(count, state="completed")) == 4


def test_a_test_server_starts_without_the_rows_of_an_earlier_one(quorumq_process, tx):
    with quorumq.testing.TestServer(quorumq_process, outbox=URL) as server:
        server.client.tasks.enqueue(echo, 1, tx=tx)
    tx.commit()
    with quorumq.testing.TestServer(quorumq_process, outbox=URL) as server:
        assert payloads(server) == []


@pytest.mark.quorumq(outbox=None)
def test_a_test_server_without_an_outbox_says_so(quorumq_server, tx):
    with pytest.raises(QuorumQError, match="quorumq_outbox"):
        quorumq_server.client.tasks.enqueue(echo, 1, tx=tx)
