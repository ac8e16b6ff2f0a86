import json
import subprocess
import sys
import tempfile
import unittest
from collections import Counter, defaultdict
from dataclasses import dataclass
from datetime import date, datetime, time, timedelta, timezone
from decimal import Decimal
from enum import Enum, IntFlag
from pathlib import Path
from typing import NamedTuple
from uuid import UUID
from zoneinfo import ZoneInfo

from pydantic import BaseModel, Field, ValidationError, field_validator

from quorumq._step_errors import error_data_of, restore_error
from quorumq._values import decode_value, encode_value


class Code(Enum):
    NSF = 1


class Mode(IntFlag):
    READ = 1
    WRITE = 2


class Point(NamedTuple):
    x: int


@dataclass(frozen=True, slots=True)
class Line:
    price: Decimal


@dataclass
class Login:
    user: str
    password: str


class Order(BaseModel, extra="allow"):
    cents: int = Field(alias="euros", gt=0)
    lines: list[Line] = []

    @field_validator("cents")
    @classmethod
    def to_cents(cls, euros):
        if euros == 13:
            raise ValueError("unlucky")
        return euros * 100


def error_class():
    class NotFound(Exception):
        pass

    return NotFound


NoUser, NoOrder = error_class(), error_class()


def stored(data):
    return json.loads(json.dumps(data, allow_nan=False))


def restored(error):
    return restore_error(stored(error_data_of(error)))


class ValueTest(unittest.TestCase):
    def test_plain_data_is_its_own_encoding(self):
        data = {"a": [1, 1.5, None, True, {"value": "$type"}]}
        self.assertIs(encode_value(data, "result"), data)
        self.assertIs(decode_value(data), data)

    def test_values_come_back_equal(self):
        for value in [
            (1, [(2,)], Point(3)),
            {1: "a", (2, 3): {4}, Code.NSF: frozenset([5])},
            frozendict(a=frozendict({1: 2})),
            [2**53, -(10**30), float("nan"), float("-inf"), b"\xff", bytearray(b"a")],
            [Decimal("1.50"), UUID(int=7), Path("/a"), Counter("aab"), Mode.READ | Mode.WRITE],
            [date.min, time(1, 2, 3, 4), timedelta(-1, 2, 3), datetime.max],
            datetime(2030, 10, 27, 2, 30, fold=1, tzinfo=ZoneInfo("Europe/Berlin")),
            {"$type": "date", "value": {"$type": (1,)}},
            Order(euros=5, lines=[Line(Decimal(1))], note=(1,)),
        ]:
            copy = decode_value(stored(encode_value(value, "result")))
            self.assertEqual(repr(copy), repr(value))
        order = Order(euros=5)
        self.assertEqual(decode_value(stored(encode_value(order, "result"))), order)

    def test_the_tags_are_those_of_typescript(self):
        shared = [
            {"$type": "bigint", "value": "9007199254740993"},
            {"$type": "number", "value": "-Infinity"},
            {"$type": "map", "value": [[1, {"$type": "set", "value": [2]}]]},
            {"$type": "bytes", "value": "/w=="},
        ]
        values = [2**53 + 1, float("-inf"), {1: {2}}, b"\xff"]
        self.assertEqual((encode_value(values, ""), decode_value(shared)), (shared, values))
        epoch = decode_value({"$type": "date", "value": "1970-01-01T00:00:00.000Z"})
        self.assertEqual(epoch, datetime.fromtimestamp(0, timezone.utc))

    def test_other_values_are_refused_with_their_path(self):
        cycle = []
        cycle.append(cycle)
        for value, text in [
            (Line(object()), r"result.a.price: is an instance of object"),
            (defaultdict(list), "result.a: is an instance of defaultdict"),
            (cycle, r"result.a\[0\]: is a circular"),
        ]:
            with self.assertRaisesRegex(ValueError, text):
                encode_value({"a": value}, "result")

    def test_only_loaded_classes_of_the_right_kind_are_decoded(self):
        for path in ["this:Code", "subprocess:Popen", "json:Missing"]:
            with self.assertRaisesRegex(ValueError, "is not loaded"):
                decode_value({"$type": "enum", "class": path, "value": "ls"})


class ErrorValueTest(unittest.TestCase):
    def test_attributes_keep_their_types_but_no_credentials(self):
        error = Exception(Code.NSF, (1,))
        kept = {"code": Code.NSF, "amount": Decimal("1.5"), "by": {1: "a"}, "line": Line(1)}
        vars(error).update(kept, login=Login("ada", "hunter2"), sent={1: 2, "token": "hunter2"})
        self.assertNotIn("hunter2", json.dumps(error_data_of(error)))
        copy = restored(error)
        self.assertEqual({name: getattr(copy, name) for name in kept}, kept)
        self.assertEqual((copy.args, copy.login.user, copy.sent), (error.args, "ada", {1: 2}))

    def test_a_validation_error_keeps_its_details(self):
        for given in [{}, {"euros": 0, "lines": [{"price": "x"}]}, {"euros": 13}]:
            with self.assertRaises(ValidationError) as raised:
                Order(**given)
            copy = restored(raised.exception)
            self.assertIsInstance(copy, ValidationError)
            self.assertEqual(repr(copy.errors()), repr(raised.exception.errors()))
            self.assertEqual(str(copy), str(raised.exception))

    def test_classes_of_one_name_are_told_apart(self):
        self.assertEqual([type(restored(kind())) for kind in (NoUser, NoOrder)], [NoUser, NoOrder])


class LazyImportTest(unittest.TestCase):
    def test_a_restored_error_has_the_class_that_its_handler_imports_lazily(self):
        with tempfile.TemporaryDirectory() as folder:
            Path(folder, "bank").mkdir()
            Path(folder, "bank/__init__.py").write_text("from .errors import Declined")
            Path(folder, "bank/errors.py").write_text("class Declined(Exception): pass")
            Path(folder, "shop.py").write_text("from bank import Declined")
            for statement, name in [
                ("lazy import bank", "bank.Declined"),
                ("lazy from bank.errors import Declined as No", "No"),
                ("lazy from shop import Declined", "Declined"),
            ]:
                program = f"""
from quorumq._step_errors import restore_error
{statement}
error = restore_error({{"classes": ["bank.errors:Declined"], "message": "x", "args": ["x"]}})
assert isinstance(error, {name}), type(error)
"""
                subprocess.run([sys.executable, "-c", program], cwd=folder, check=True)
