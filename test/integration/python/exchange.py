"""The Python side of a test in python.test.ts. Its argument is the id of a task in to-python."""

import sys
from datetime import datetime, timezone

from pydantic import BaseModel
from support import DEADLINE

from quorumq import Client, aes_gcm_codec, task


class Value(BaseModel):
    text: str
    at: datetime
    big: int
    map: dict[int, set[str]]
    bytes: bytes


at = datetime(2030, 1, 2, 3, 4, 5, 678_000, timezone.utc)
value = {"text": "Zoë", "at": at, "big": 2**60, "map": {1: {"a"}}, "bytes": b"\xff"}


@task("to-python", max_attempts=1)
def relay(payload: Value, context):
    assert payload == Value(**value)
    return context.step.invoke("to-typescript", value)


codec = aes_gcm_codec([b"\x02" * 32, b"\x01" * 32])
with Client(codec=codec) as client, client.create_worker(tasks=[relay]):
    assert client.tasks.handle(relay, sys.argv[1]).result(DEADLINE) == value
    stored = client.request("GET", f"/tasks/{sys.argv[1]}/result")
    assert stored["task"]["payload"]["key"] != stored["result"]["result"]["key"]
