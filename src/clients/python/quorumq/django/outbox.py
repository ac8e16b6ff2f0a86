"""The backend's option `database`: result ids, rows that await a relay, and the tables."""

import base64
import hashlib
import json
import uuid
from dataclasses import dataclass
from datetime import datetime
from importlib.resources import files
from typing import Any
from urllib.parse import quote, urlencode

from django.conf import settings
from django.db import connections, transaction
from django.tasks import task_backends
from django.tasks.exceptions import InvalidTask

from quorumq._options import encode_json

# Django promises this, and applications size their columns by it.
_ID_CHARS_MAX = 63

# One statement, because a relay moves rows between the tables. `->>` would fail on any row with a
# NUL character.
_SELECT = """SELECT payload::text, options::text, created_at, error FROM (
    SELECT id, queue, payload, options, created_at, NULL AS error FROM quorumq.outbox
    UNION ALL
    SELECT id, queue, payload, options, created_at, CASE WHEN is_refused THEN error END
    FROM quorumq.outbox_deferred
  ) AS r WHERE queue = %s AND strpos(options::text, %s) > 0 ORDER BY id"""


@dataclass(frozen=True)
class Row:
    payload: Any
    created_at: datetime
    refusal: str | None


def new_id(queue: str, key: str | None) -> tuple[str, str]:
    """Returns a result id and the idempotency key in it. A key that does not fit is hashed."""
    if key is None or len(f"{queue}/{key}") > _ID_CHARS_MAX:
        data = uuid.uuid4().bytes if key is None else hashlib.sha256(key.encode()).digest()[:16]
        key = base64.urlsafe_b64encode(data).decode().rstrip("=")
    if len(result_id := f"{queue}/{key}") > _ID_CHARS_MAX:
        raise InvalidTask("With the option `database`, a queue's name has at most 40 characters.")
    return result_id, key


def find_row(database: str, queue: str, key: str) -> Row | None:
    # The savepoint keeps the caller's transaction usable if the role may not read the tables.
    with transaction.atomic(database), connections[database].cursor() as cursor:
        cursor.execute(_SELECT, [queue, encode_json(key).decode()])
        for payload, options, created_at, refusal in cursor:
            if json.loads(options).get("idempotencyKey") == key:
                return Row(json.loads(payload), created_at, refusal)
    return None


def databases() -> list[str]:
    """Returns the aliases whose outboxes the task backends use."""
    aliases = (getattr(task_backends[one], "outbox_database", None) for one in settings.TASKS)
    return [one for one in aliases if one]


def create_tables(using: str, **_: object) -> None:
    """Receives `pre_migrate`, so that test databases also get the tables."""
    if using in databases() and connections[using].vendor == "postgresql":
        with connections[using].cursor() as cursor:
            cursor.execute(files("quorumq.django").joinpath("outbox.sql").read_text())


def url_of(database: str) -> str:
    """Returns the URL under which a test server reaches a database."""
    connections[database].ensure_connection()
    info = connections[database].connection.info
    query = urlencode({name: getattr(info, name) for name in ("host", "port", "user", "password")})
    return f"postgres:///{quote(info.dbname)}?{query}"
