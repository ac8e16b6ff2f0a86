"""`enqueue` with `tx`: writes rows in the caller's transaction, as the TypeScript SDK does.

A failed statement aborts the transaction, and its commit then rolls back without an error. So
everything that can be known to fail is checked first, by a statement that cannot fail. The insert
requires a transaction id, which only an earlier statement of the same transaction can have
assigned. It therefore does nothing in autocommit mode.
"""

import json
import uuid
import weakref
from collections.abc import Iterator, Sequence
from typing import Any

from . import _kit
from ._calls import TaskInput, new_task_of
from ._checks import PAYLOAD_BYTES_DEFAULT, PAYLOAD_BYTES_MAX, check_options, invalid
from ._definition import NewTask, TaskDefinition
from ._drivers import Driver, driver_of
from ._errors import QuorumQError
from ._io import AsyncIO, logger
from ._options import encode_json
from ._publisher import publication
from ._records import Json
from ._transport import Request, Transport

NO_TX: Any = object()
"""The default of `tx`. None is refused, because it would enqueue outside the transaction."""

# Keeps a statement far below the limit of PostgreSQL's messages.
_STATEMENT_CHARS_MAX = 128 * 2**20

_INSERT = """INSERT INTO quorumq.outbox (queue, payload, options) SELECT q, p::json, o::json
  FROM unnest(CAST(%(q)s AS text[]), CAST(%(p)s AS text[]), CAST(%(o)s AS text[])) AS r (q, p, o)
  WHERE {} RETURNING true"""
# If the transaction has no id yet, this is false, but assigns one.
_HAS_ID = "pg_current_xact_id_if_assigned() IS NOT NULL OR pg_current_xact_id() IS NULL"
_HAS_GIVEN_ID = "pg_current_xact_id_if_assigned()::text = CAST(%(id)s AS text)"

_PROBE = """SELECT CASE
  WHEN current_setting('transaction_read_only')::boolean THEN 'readOnly'
  WHEN to_regnamespace('quorumq') IS NULL THEN 'missing'
  WHEN NOT has_schema_privilege(to_regnamespace('quorumq'), 'USAGE') THEN 'denied'
  WHEN to_regclass('quorumq.outbox') IS NULL THEN 'missing'
  WHEN NOT has_table_privilege(to_regclass('quorumq.outbox'), 'INSERT') THEN 'denied'
  ELSE pg_current_xact_id()::text END"""

_OBSTACLES = {
    "readOnly": "is a read-only transaction",
    "missing": "its database has no table quorumq.outbox; create it with `quorumq relay migrate`",
    "denied": "its role needs USAGE on the schema quorumq and INSERT on quorumq.outbox",
}

# The values of `Driver.source` whose last insert has succeeded.
_verified: weakref.WeakSet[object] = weakref.WeakSet()


async def write(
    transport: Transport, tx: object, given: Sequence[TaskInput]
) -> list[tuple[TaskDefinition[Any, Any], str, NewTask[Any]]]:
    """Validates all tasks, and inserts them with one statement. Returns them with their keys."""
    transport.check_open()
    tasks = [new_task_of(one) for one in given]
    for task in tasks:
        task.check_independent()
    is_async = isinstance(transport.io, AsyncIO)
    with transport.pipeline.creating("enqueue", [one.fields for one in tasks]) as sent:
        rows = [_row_of(transport, *pair) for pair in zip(tasks, sent, strict=True)]
        if sum(len(row["p"]) + len(row["o"]) for row in rows) > _STATEMENT_CHARS_MAX:
            rule = f"must have at most {_STATEMENT_CHARS_MAX} characters in one call with tx"
            raise invalid("tasks", rule, "payload_too_large")
        await _check_sizes(transport, rows)
        driver = await driver_of(tx, is_async)
        if _kit.current and not _kit.current._has_outbox:
            advice = "return the database's URL from the fixture quorumq_outbox"
            raise QuorumQError("precondition_failed", f"the test server has no outbox; {advice}")
        if rows:
            await _insert(driver, {name: [row[name] for row in rows] for name in "qpo"}, is_async)
    return [(task.definition, row["key"], task) for task, row in zip(tasks, rows, strict=True)]


async def _check_sizes(transport: Transport, rows: Sequence[dict[str, str]]) -> None:
    """Asks the server for its limit if a payload exceeds the default, for at most a second."""
    size, queue = max(((len(row["p"].encode()), row["q"]) for row in rows), default=(0, ""))
    if size <= PAYLOAD_BYTES_DEFAULT:
        return
    try:
        rules = await transport.request(Request("GET", f"/queues/{queue}/rules"), 1)
    except QuorumQError:
        rules = {"payloadBytes": PAYLOAD_BYTES_MAX}
    if size > rules["payloadBytes"]:
        rule = f"has {size} bytes, but may have {rules['payloadBytes']}"
        raise invalid("payload", rule, "payload_too_large")


def _row_of(transport: Transport, task: NewTask[Any], fields: Json) -> dict[str, str]:
    options = dict(fields)
    queue, payload = options.pop("queue"), encode_json(options.pop("payload"))
    if payload == b"null":
        raise invalid("payload", "must not be None; use {} for a task that needs none")
    check_options(options)
    hints: dict[str, object] = {}
    if "idempotencyKey" in options:
        if transport.pipeline.codec is not None:
            hints["isEncoded"] = True
        if task.payload_pattern is not None:
            hints["filled"] = list(_filled(task.payload_pattern))
    elif "uniqueKey" not in options:
        options["idempotencyKey"] = f"outbox:{uuid.uuid4()}"
    if task.definition.declaration.settings.get("ordered"):
        body = json.loads(publication(transport, "ensure", [task.definition]).body or b"")
        hints["definition"] = encode_json(body["definitions"][0]).decode()
    if "definition" in hints or options.get("onDuplicate") == "replace":
        transport.ordered_outbox_queues.add(queue)
    text = encode_json(options | ({"sdk": hints} if hints else {})).decode()
    return {"q": queue, "p": payload.decode(), "o": text, "key": options.get("idempotencyKey", "")}


def _filled(pattern: Any, *path: object) -> Iterator[Sequence[object]]:
    if pattern is ...:
        yield path
    elif isinstance(pattern, dict | list):
        for key, one in pattern.items() if isinstance(pattern, dict) else enumerate(pattern):
            yield from _filled(one, *path, key)


async def _insert(driver: Driver, values: dict[str, object], is_async: bool) -> None:
    conditions = [_HAS_ID, _HAS_ID]
    # While a coroutine waits, its connection may begin another transaction.
    if is_async or driver.source not in _verified:
        [found] = await driver.query(_PROBE, {})
        if found in _OBSTACLES:
            code = "permission_denied" if found == "denied" else "precondition_failed"
            raise invalid("tx", _OBSTACLES[found], code)
        conditions, values = [_HAS_GIVEN_ID], values | {"id": found}
    for condition in conditions:
        try:
            if await driver.query(_INSERT.format(condition), values) is not None:
                return _verified.add(driver.source)
        except BaseException as error:  # Canceling the coroutine cancels the statement.
            _verified.discard(driver.source)
            # Further lines, and SQLAlchemy's own text, may quote the payload.
            cause = str(getattr(error, "orig", error)).partition("\n")[0] or type(error).__name__
            rule = "PostgreSQL rolls such a transaction back, even if the error is caught"
            logger.warning("enqueue with tx has failed: %s; %s", cause, rule)
            raise
    advice = "in autocommit mode, begin one, and call enqueue before it ends"
    raise invalid("tx", f"is not an open transaction; {advice}", "precondition_failed")
