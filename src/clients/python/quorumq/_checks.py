"""The server's rules for a new task. With `tx`, no server sees the task before the commit."""

import json
import re
from collections.abc import Callable
from datetime import datetime, timedelta
from typing import Any, TypeAlias, get_args

from . import _kit
from ._errors import QuorumQError
from ._options import DELAY_SECONDS_MAX, BackoffPolicy, encode_json
from ._records import Json

Rule: TypeAlias = tuple[str, Callable[[Any], object]]
"""What a value must be, and the test for it."""

PAYLOAD_BYTES_DEFAULT = 2**20
PAYLOAD_BYTES_MAX = 8 * 2**20
_ATTRIBUTES_BYTES_MAX = 256 * 2**10


def _number(low: float, high: float, *, is_integer: bool = False) -> Rule:
    def test(one: Any) -> bool:
        is_number = isinstance(one, int | float) and not isinstance(one, bool)
        return is_number and low <= one <= high and not (is_integer and one % 1)

    return f"{'an integer' if is_integer else 'a number'} from {low} to {high}", test


def _text(kind: str, pattern: str, chars_max: int) -> Rule:
    def test(one: Any) -> object:
        return isinstance(one, str) and len(one) <= chars_max and re.fullmatch(pattern, one)

    return f"{kind}, at most {chars_max} characters", test


def _choice(*choices: str) -> Rule:
    return f"one of {', '.join(choices)}", lambda one: one in choices


def _is_near(time: str) -> bool:
    latest = _kit.now() + timedelta(seconds=DELAY_SECONDS_MAX)
    return time >= "1970" and datetime.fromisoformat(time) <= latest


def _are_attributes(given: Json) -> bool:
    """The relay parses them in JavaScript, which would round a larger integer."""
    text, integers = encode_json(given), list[str]()
    json.loads(text, parse_int=integers.append)
    return len(text) <= _ATTRIBUTES_BYTES_MAX and all(abs(int(one)) < 2**53 for one in integers)


_KEY: Rule = "1 to 256 bytes", lambda one: isinstance(one, str) and 0 < len(one.encode()) <= 256
_TAG, _is_tag = _text("visible ASCII without a comma", r"[!-+\--~]+", 64)
_COUNT = _number(1, 1000, is_integer=True)
_PERIOD = _number(0.001, DELAY_SECONDS_MAX)

_RULES: dict[str, Rule] = {
    "priority": _number(0, 9, is_integer=True),
    "cost": _number(1, 10**9, is_integer=True),
    **dict.fromkeys(("maxAttempts", "defaultMaxAttempts", "maxCrashes"), _COUNT),
    **dict.fromkeys(("idempotencyKey", "uniqueKey"), _KEY),
    **dict.fromkeys(("startWithinSeconds", "uniqueSeconds", "maxDelaySeconds"), _PERIOD),
    **dict.fromkeys(("backoffSeconds", "backoffMaxSeconds"), _number(0.001, 604_800)),
    "doneRetentionSeconds": _number(1, DELAY_SECONDS_MAX),
    "failedRetentionSeconds": _number(1, DELAY_SECONDS_MAX),
    "delaySeconds": _number(0, DELAY_SECONDS_MAX),
    "timeLimitSeconds": _number(0.001, 86_400),
    "leaseSeconds": _number(1, 86_400),
    "runAt": ("a time from 1970 to ten years from now", _is_near),
    "fairnessKey": _text("visible ASCII", "[!-~]+", 128),
    "webhook": _text("an http or https URL", "https?://[!-~]+", 2048),
    "traceParent": _text("printable ASCII", "[ -~]+", 256),
    "traceState": _text("printable ASCII", "[ -~]+", 512),
    "batchId": ("unset with tx: the batch could close before the task exists", lambda _: False),
    "tags": (f"at most 16, each {_TAG}", lambda tags: len(tags) <= 16 and all(map(_is_tag, tags))),
    "attributes": ("at most 256 KiB, with integers below 2**53", _are_attributes),
    "backoffPolicy": _choice(*get_args(BackoffPolicy)),
    "uniqueFor": _choice("waiting", "unfinished"),
    # A call with tx cannot report a rejection.
    "onDuplicate": _choice("keep", "replace", "postpone"),
}


def invalid(field: str, rule: str, code: str = "invalid_argument") -> QuorumQError:
    error = QuorumQError(code, f"{field}: {rule}")
    error.field = field
    return error


def check_options(options: Json) -> None:
    """Raises QuorumQError, as a plain enqueue does."""
    for name in [one for one in options if one != "defaults"]:
        rule, test = _RULES[name]
        if not test(options[name]):
            raise invalid(name, f"must be {rule}")
    is_unique = "uniqueKey" in options
    for name in options.keys() & {"uniqueFor", "uniqueSeconds", "onDuplicate", "maxDelaySeconds"}:
        if not is_unique:
            raise invalid(name, "requires a unique key")
    for name in options.keys() & {"idempotencyKey", "runAt"}:
        if is_unique:
            raise invalid(name, "cannot be combined with a unique key")
    if (action := options.get("onDuplicate")) in ("replace", "postpone"):
        if options.get("uniqueFor") != "waiting" or "uniqueSeconds" in options:
            raise invalid("onDuplicate", f"{action} needs uniqueFor waiting, without uniqueSeconds")
    elif "maxDelaySeconds" in options:
        raise invalid("maxDelaySeconds", "requires onDuplicate replace or postpone")
