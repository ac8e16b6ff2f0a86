"""Runs statements on the connection of psycopg, SQLAlchemy or Django. None is a dependency."""

import inspect
import re
import weakref
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass
from importlib import import_module
from typing import Any

from . import _kit
from ._errors import QuorumQError
from ._io import logger

_ABANDONED = (
    "enqueue with tx began a transaction of a Session that was neither committed nor rolled back, "
    "so its tasks were not created; call enqueue before the commit"
)


@dataclass(frozen=True)
class Driver:
    source: object
    """The connection or engine, for which a successful probe is remembered."""
    query: Callable[[str, Mapping[str, object]], Awaitable[Any]]
    """Takes `%(name)s` parameters, and returns the first row or None."""


async def driver_of(tx: Any, is_async: bool) -> Driver:
    """Raises TypeError for any other object, including None."""
    if hasattr(tx, "session_factory"):  # A scoped session.
        tx = tx()
    elif hasattr(tx, "fetchone"):  # A cursor keeps its result.
        tx = getattr(tx, "db", None) or getattr(tx, "connection", None)
    create: Callable[[Any, bool], Awaitable[Driver]]
    if hasattr(tx, "in_atomic_block"):
        create = _django
    elif hasattr(tx, "pgconn") and hasattr(tx, "commit"):
        create = _psycopg
    elif hasattr(tx, "in_nested_transaction"):
        create = _sqlalchemy
    else:
        kinds = "a connection or cursor of psycopg 3, a Session or Connection of SQLAlchemy"
        raise TypeError(f"tx: must be {kinds}, or django.db.connection, not {type(tx).__name__}")
    if inspect.iscoroutinefunction(tx.commit) != is_async:
        kind, client = ("blocking", "a Client") if is_async else ("asynchronous", "an AsyncClient")
        raise TypeError(f"tx: is {kind}, so it needs {client}")
    return await create(tx, is_async)


async def _value(given: Any) -> Any:
    return await given if inspect.isawaitable(given) else given


def _check_vendor(name: str) -> None:
    if name != "postgresql":
        raise TypeError(f"tx: must belong to a PostgreSQL database, not to {name}")


async def _psycopg(connection: Any, is_async: bool) -> Driver:
    psycopg = import_module("psycopg")

    async def query(text: str, values: Mapping[str, object]) -> Any:
        # The connection's own factories may change the placeholders and the rows.
        kind = psycopg.AsyncCursor if is_async else psycopg.Cursor
        cursor = kind(connection, row_factory=psycopg.rows.tuple_row)
        try:
            await _value(cursor.execute(text, values, prepare=False))
            return await _value(cursor.fetchone())
        finally:
            await _value(cursor.close())

    return Driver(connection, query)


async def _sqlalchemy(tx: Any, is_async: bool) -> Driver:
    sqlalchemy, connection = import_module("sqlalchemy"), tx
    if hasattr(tx, "get_bind"):
        was_open = tx.in_transaction()
        connection = await _value(tx.connection())
        if not was_open:
            _warn_if_abandoned(sqlalchemy.event, tx.sync_session if is_async else tx)
    _check_vendor(connection.dialect.name)

    async def query(text: str, values: Mapping[str, object]) -> Any:
        statement = sqlalchemy.text(re.sub(r"%\((\w+)\)s", r":\1", text))
        return (await _value(connection.execute(statement, values))).first()

    return Driver(connection.sync_engine if is_async else connection.engine, query)


def _warn_if_abandoned(event: Any, session: Any) -> None:
    """Even a closed session begins another transaction. A late call looks like a first one."""
    info = session.info
    if "quorumq" not in info:
        for name in ("after_commit", "after_rollback"):
            event.listen(session, name, lambda _: info["quorumq"].detach())
    info["quorumq"] = weakref.finalize(session.get_transaction(), logger.warning, _ABANDONED)


async def _django(connection: Any, _: bool) -> Driver:
    transaction = import_module("django.db.transaction")
    _check_vendor(connection.vendor)
    if _kit.current and any(getattr(b, "_from_testcase", False) for b in connection.atomic_blocks):
        advice = "use @pytest.mark.django_db(transaction=True) or a TransactionTestCase"
        raise QuorumQError("precondition_failed", f"the test's transaction never commits; {advice}")
    connection.ensure_connection()

    async def query(text: str, values: Mapping[str, object]) -> Any:
        # As for a failed write of the ORM, Django then knows of the rollback.
        with transaction.mark_for_rollback_on_error(connection.alias), connection.cursor() as one:
            one.execute(text, values)
            return one.fetchone()

    return Driver(connection.connection, query)
