"""The Django backend's option `database`. Runs with pytest-django in the project of the reference."""

import datetime
import decimal
import uuid
from contextlib import suppress

import psycopg
import pytest
from asgiref.sync import async_to_sync
from django.contrib.auth.models import User
from django.db import DatabaseError, connection, transaction
from django.tasks import default_task_backend, task
from django.tasks.exceptions import TaskResultDoesNotExist
from shop.registration import register

from quorumq import QuorumQError, aes_gcm_codec
from quorumq.django.outbox import url_of

commits = pytest.mark.django_db(transaction=True)


@task
def echo(value):
    return value


@task(takes_context=True)
def own_id(context):
    return context.task_result.id


@task
def today():
    User.objects.create(username="written")
    return datetime.date.today()


@pytest.fixture
def server(quorumq_server):
    default_task_backend.create_worker().start()
    return quorumq_server


def finished(server, result):
    server.drain()
    result.refresh()
    return result


@commits
def test_a_task_exists_only_if_its_transaction_commits(server):
    with transaction.atomic():
        lost = [register("bob"), async_to_sync(echo.aenqueue)(1)]
        transaction.set_rollback(True)
    with transaction.atomic():
        kept = register("ada")
        with suppress(KeyError), transaction.atomic():
            lost.append(echo.enqueue(2))
            raise KeyError
    assert finished(server, kept).return_value == "Welcome, ada"
    assert len(server.enqueued()) == 1
    for result in lost:
        pytest.raises(TaskResultDoesNotExist, result.refresh)


@commits
def test_a_caught_error_of_a_read_runs_on_commit_but_creates_no_task(server):
    user, called = User.objects.create(username="ada"), []
    with psycopg.connect(url_of("default")) as other:
        other.execute("SELECT FROM auth_user FOR UPDATE")
        with transaction.atomic():
            echo.enqueue(1)
            transaction.on_commit(lambda: called.append(True))
            with pytest.raises(DatabaseError):
                User.objects.select_for_update(nowait=True).get(pk=user.pk)
    server.drain()
    assert (called, server.enqueued()) == ([True], [])


@commits
def test_a_failing_on_commit_callback_loses_no_task(server):
    with pytest.raises(ZeroDivisionError), transaction.atomic():
        transaction.on_commit(lambda: 1 / 0)
        result = echo.enqueue(1)
    assert finished(server, result).return_value == 1


@commits
def test_invalid_arguments_leave_the_transaction_usable_and_others_arrive_equal(server):
    value = {7: [2**60, 1e16], "infinite": float("inf"), "nul": "\0"}
    with transaction.atomic():
        for invalid in (datetime.datetime.now(), decimal.Decimal(1), uuid.uuid4(), {1}):
            pytest.raises(TypeError, echo.enqueue, invalid)
        pytest.raises(QuorumQError, echo.using(max_attempts=0).enqueue, 1)
        same, converted = echo.enqueue(value), echo.enqueue((1, b"a"))
        assert echo.get_result(same.id).args == [value]
    assert repr(finished(server, same).return_value) == repr(value)
    assert finished(server, converted).return_value == [1, "a"]


@commits
def test_a_task_that_returns_a_date_runs_once_and_keeps_its_writes(server):
    result = finished(server, today.enqueue())
    assert (result.status, result.attempts, User.objects.count()) == ("FAILED", 1, 1)


@commits
@pytest.mark.parametrize("has_own_keys", [False, True])
def test_a_result_keeps_its_id_from_the_enqueue_to_the_end(quorumq_server, has_own_keys):
    if has_own_keys:
        settings = {"singleShard": True, "keysAreExternalIds": True}
        quorumq_server.client.request("PUT", "/queues/default", settings)
    keys = (None, "order/7", "order/7", "k" * 256, "k" * 256)
    results = [own_id.using(idempotency_key=key).enqueue() for key in keys]
    for _ in ("before the relay", "after it"):
        for result in results:
            found = own_id.get_result(result.id)
            assert (found.id, found.status, found.task) == (result.id, "READY", result.task)
        quorumq_server.drain()
    assert len(quorumq_server.enqueued()) == 3
    default_task_backend.create_worker().start()
    for result in results:
        assert finished(quorumq_server, result).return_value == result.id and len(result.id) < 64


@commits
def test_a_row_is_decoded_and_a_refused_one_has_failed(settings, quorumq_server):
    backend = settings.TASKS["default"]
    options = backend["OPTIONS"] | {"codec": aes_gcm_codec([bytes(32)])}
    settings.TASKS = {"default": backend | {"OPTIONS": options}}
    quorumq_server.client.request("PUT", "/queues/default", {"requiresFairnessKey": True})
    result = echo.enqueue("secret")
    with pytest.raises(QuorumQError, match="was refused"):
        quorumq_server.drain()
    result.refresh()
    assert (result.status, result.errors[0].exception_class) == ("FAILED", QuorumQError)
    assert echo.get_result(result.id).args == ["secret"]


@commits
def test_unique_tasks_and_unknown_ids_have_no_result(server):
    results = [echo.using(unique_key="k").enqueue(1) for _ in range(2)]
    server.drain()
    assert len(server.enqueued(state="completed")) == 1
    with pytest.raises(TaskResultDoesNotExist, match="unique_key"):
        results[0].refresh()
    for unknown in ("default/none", "default/", "/a", "default/\0", f"default/{'a' * 300}"):
        pytest.raises(TaskResultDoesNotExist, echo.get_result, unknown)


@commits
def test_a_connection_is_a_tx_only_in_atomic(quorumq_server):
    enqueue = quorumq_server.client.tasks.enqueue
    with transaction.atomic():
        handle = enqueue("other", 1, tx=connection)
    assert handle.get().payload == 1
    with pytest.raises(QuorumQError, match="not an open transaction"):
        enqueue("other", 2, tx=connection)


@commits
def test_a_failed_insert_is_a_rollback_that_django_knows_of():
    with transaction.atomic(), connection.cursor() as cursor:
        transaction.on_commit(pytest.fail)
        cursor.execute("ALTER TABLE quorumq.outbox ADD CHECK (false) NOT VALID")
        pytest.raises(DatabaseError, echo.enqueue, 1)


@pytest.mark.django_db
def test_an_ordinary_database_test_can_enqueue_without_a_server():
    assert register("ada").status == "READY"


@pytest.mark.django_db
def test_a_test_server_refuses_a_transaction_that_never_commits(quorumq_server):
    with pytest.raises(QuorumQError, match=r"transaction=True"):
        register("ada")
