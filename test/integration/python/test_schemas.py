"""Values come back equal from their stored form, or are refused. These tests need no server."""

import dataclasses
import json
import os
import random
import unittest
from collections import Counter, defaultdict
from collections.abc import Sequence
from datetime import date, datetime, time, timedelta, timezone
from decimal import Decimal
from enum import Enum
from typing import Annotated, Any, Literal, NamedTuple
from uuid import UUID, uuid4
from zoneinfo import ZoneInfo

import pydantic
from pydantic import (
    AfterValidator,
    AliasChoices,
    AliasPath,
    Base64Bytes,
    BaseModel,
    Field,
    Json,
    PlainSerializer,
    PrivateAttr,
    RootModel,
    SecretBytes,
    SecretStr,
    create_model,
    model_serializer,
    model_validator,
)
from pydantic.alias_generators import to_camel
from typing import TypedDict

from quorumq import Context, define_task
from quorumq._definition import takes_context
from quorumq._schema import Schema
from quorumq._values import encode_value

VALUES = 10_000 if os.environ.get("TEST_NIGHTLY") == "1" else 500
# As with the other generated tests, only the nightly run tries new values.
FRESH_SEED = random.randrange(2**32) if os.environ.get("TEST_NIGHTLY") == "1" else 7
SEED = int(os.environ.get("SCHEMA_SEED", FRESH_SEED))

Cents = Annotated[int, AfterValidator(lambda euros: euros * 100)]
ReversedCents = Annotated[Cents, PlainSerializer(lambda cents: cents // 100)]


class Color(Enum):
    RED = "red"
    BLUE = "blue"


class Word(str, Enum):
    YES = "yes"


class Point(NamedTuple):
    x: int


@dataclasses.dataclass
class Line:
    cents: int


class User(BaseModel):
    name: str
    nickname: str | None = None
    _session: str = PrivateAttr("")


class Admin(User):
    password_hash: str


class Charge(BaseModel):
    amount: Cents


class Doubled(BaseModel):
    amount: int

    @model_validator(mode="after")
    def double(self):
        self.amount *= 2
        return self


class Ordinary(BaseModel, extra="allow"):
    token: SecretStr
    amount: ReversedCents
    user_id: int = Field(0, serialization_alias="userId")
    city: str = Field("", validation_alias=AliasChoices("town", "place"))
    dry_run: bool = Field(False, exclude=True)
    day: Annotated[datetime, PlainSerializer(lambda at: at.strftime("%d.%m."))]
    tags: set[str]


class Summary(BaseModel):
    text: str

    @model_serializer
    def shorten(self):
        return self.text[:1]


def stored(annotation, value):
    return json.loads(json.dumps(Schema("payload", annotation).encode(value), allow_nan=False))


def arrived(annotation, value):
    return Schema("payload", annotation).decode(stored(annotation, value))


class SchemaTest(unittest.TestCase):
    def test_the_stored_form_is_the_plain_input_of_the_type(self):
        data = {
            "token": "t-123",
            "amount": 5,
            "user_id": 7,
            "town": "Ulm",
            "dry_run": True,
            "day": "2030-01-02T03:04:05+02:00",
            "tags": ["a", "b", "c"],
            "note": [1],
        }
        self.assertEqual(stored(Ordinary, Ordinary(**data)), data)
        self.assertEqual(stored(User, {"name": "ada", "password_hash": "x"}), {"name": "ada"})
        self.assertEqual(stored(Charge, {"amount": 5, "card": "x"}), {"amount": 5})

    def test_ordinary_values_arrive_equal(self):
        class Strict(BaseModel, strict=True):
            day: date
            count: int

        repeated = datetime(2030, 10, 27, 2, 30, fold=1, tzinfo=ZoneInfo("Europe/Berlin"))
        self.assertEqual(arrived(datetime, repeated).isoformat(), repeated.isoformat())
        for annotation, value in [
            (Summary, Summary(text="long")),
            (Strict, Strict(day=date.max, count=2**70)),
            (Sequence[User], (User(name="ada"),)),
            (dict[str, Any], {"at": datetime.max, "by": {1: (Decimal("1.50"),)}, "$type": "set"}),
            (list[str | date], ["2030-01-02", date(2030, 1, 2)]),
            (list[bytes], [b"\xff", b"a"]),
            (RootModel[list[SecretBytes]], RootModel[list[SecretBytes]]([b"\xff"])),
            (Any, [(1,), {2: {3}}, float("inf"), 2**60, date.min, UUID(int=1)]),
        ]:
            with self.subTest(annotation):
                copy = arrived(annotation, value)
                self.assertEqual((copy, repr(copy)), (value, repr(value)))
        subclasses = [defaultdict(int, a=1), Counter("a"), {Word.YES: Word.YES}]
        self.assertEqual(stored(Any, subclasses), [{"a": 1}, {"a": 1}, {"yes": "yes"}])

    def test_a_partial_update_keeps_its_unset_fields(self):
        for user in (User(name="ada"), User(name="ada", nickname=None)):
            self.assertEqual(arrived(User, user).model_fields_set, user.model_fields_set)

    def test_other_values_are_refused_with_their_field(self):
        class Nested(BaseModel):
            day: date = Field(default_factory=date.today, validation_alias=AliasPath("a", "b"))

        class Flags(BaseModel):
            on: list[Annotated[bool, AfterValidator(int)]]

        class Broken(BaseModel):
            name: Annotated[str, AfterValidator(lambda name: {"a": "b"}[name])]

        session, changed, doubled = User(name="ada"), User(name="ada"), Doubled(amount=1)
        session._session, changed.name = "s", 7
        line = Line(1)
        line.discount = 5
        for annotation, value, text in [
            (Line, line, "payload.discount: is not a field"),
            (Flags, Flags.model_construct(on=[True]), "payload.on.0: .* bool, .* as int"),
            (Charge, Charge(amount=5), "payload.amount: would arrive changed"),
            (Doubled, doubled, "payload.amount: would arrive changed"),
            (list[User], [Admin(name="a", password_hash="x")], "payload.0: .* Admin, .* as User"),
            (User, session, "payload._session: is a private attribute"),
            (User, changed, "payload.name: Input should be a valid string"),
            (Nested, Nested(), "payload.day: would be computed again"),
            (Broken, Broken(name="a"), "payload: 'b'"),
            (dict[str, Any], {"a": User(name="ada")}, "payload.a: .* User, .* as dict"),
            (dict[str, Any], {"a": [object()]}, "payload.a.0: is an instance of object"),
            (Any, {"a": Color.RED}, "payload.a: is an instance of Color; declare its type"),
        ]:
            with self.subTest(text), self.assertRaisesRegex(ValueError, f"^{text}"):
                stored(annotation, value)
        self.assertEqual(doubled.amount, 2)

    def test_a_producer_cannot_create_an_instance_without_validation(self):
        forged = encode_value(User.model_construct(name=7), "")
        for annotation in (Any, object, dict[str, Any]):
            self.assertIs(type(Schema("payload", annotation).decode(forged)), dict)
        with self.assertRaisesRegex(ValueError, "payload.name: "):
            Schema("payload", User).decode(forged)
        self.assertEqual(Schema("payload").decode(encode_value([Color.RED], "")), ["red"])
        self.assertIs(type(Schema("payload").decode(encode_value(Point(1), ""))), tuple)
        for tag in ("set", "object", "decimal", "date", "duration"):
            malformed = {"$type": tag, "value": [[]]}
            self.assertEqual(Schema("payload").decode(malformed), malformed)

    def test_a_described_task_does_not_change_with_its_payload(self):
        payload = {"pages": [1]}
        new = define_task("print").with_(payload)
        payload["pages"].append(2)
        self.assertEqual(new.fields["payload"], {"pages": [1]})

    def test_a_parameter_with_a_default_gets_the_context_only_if_it_asks(self):
        def annotated(payload, job: Context | None = None): ...
        def quoted(payload, job: "AsyncContext | None" = None): ...
        def other(payload, context: dict | None = None): ...

        for handler in (annotated, quoted, lambda p, c: 0, lambda p, ctx=None: 0, lambda *a: 0):
            self.assertTrue(takes_context(handler))
        for handler in (other, lambda p, dry_run=False: 0, lambda p: 0):
            self.assertFalse(takes_context(handler))


class Types:
    """Generates a type with a function that returns its inputs."""

    def __init__(self, rng):
        self.rng = rng
        self.may_be_refused = self.needs_serializer = False

    def one_of(self, *values):
        return lambda: self.rng.choice(values)

    def scalar(self):
        one_of, at = self.one_of, datetime(2030, 10, 27, 2, 30, 0, 1)
        zones = (None, timezone.utc, timezone(timedelta(hours=-3.5)), ZoneInfo("Europe/Berlin"))
        texts = one_of("", "Zoë 🙂", "7", "2030-01-02", "**********", "$type", "\x00")
        return self.rng.choice(
            [
                (int, one_of(0, -7, 2**53 + 1, -(10**30))),
                (float, one_of(0.1, 1.0, 1e300, float("inf"), float("nan"))),
                (bool, one_of(True, False)),
                (str, texts),
                (SecretStr, texts),
                (bytes, one_of(b"", b"text", b"\xff\x00")),
                (Base64Bytes, one_of(b"/wA=")),
                (Json[list[int]], one_of("[1]", "[]")),
                (Decimal, one_of(Decimal("1.50"), Decimal("1E+30"), Decimal("0.1") ** 30)),
                (datetime, one_of(*(at.replace(tzinfo=z, fold=f) for z in zones for f in (0, 1)))),
                (date, one_of(date.min, date(2030, 1, 2))),
                (time, one_of(time(1, 2, 3, 4), time(1, tzinfo=timezone.utc))),
                (timedelta, one_of(timedelta(0), timedelta(-400, 2, 3))),
                (UUID, one_of(UUID(int=7))),
                (Color, one_of(*Color)),
                (Literal["a", 1], one_of("a", 1)),
                (ReversedCents, one_of(0, 5)),
                (Annotated[str, AfterValidator(str.strip)], one_of(" a ")),
                (Annotated[str, PlainSerializer(lambda _: "hidden")], texts),
                (Any, one_of(None, (1, [2]), {1: {2}}, at, Decimal(1), {"$type": "set"})),
            ]
        )

    def any(self, depth):
        rng = self.rng
        if depth == 0 or rng.random() < 0.4:
            if rng.random() < 0.03:
                self.may_be_refused = True
                return Cents, self.one_of(0, 5)
            kind, make = self.scalar()
            self.needs_serializer |= kind in (Base64Bytes, Json[list[int]], ReversedCents)
            return kind, make
        if rng.random() < 0.4:
            return self.record(depth)
        kind, make = self.any(depth - 1)

        def some():
            return [make() for _ in range(rng.randrange(3))]

        if rng.random() < 0.15:
            self.may_be_refused = True
            other, make_other = self.any(depth - 1)
            return kind | other, lambda: rng.choice([make, make_other])()
        key, make_key = rng.choice([(str, self.one_of("a", "$type")), (int, self.one_of(1, -2))])
        return rng.choice(
            [
                (list[kind], some),
                (tuple[kind, ...], lambda: tuple(some())),
                (tuple[int, kind], lambda: (1, make())),
                (kind | None, lambda: rng.choice([None, make()])),
                (dict[key, kind], lambda: {make_key(): one for one in some()}),
                (set[key], lambda: {make_key(), make_key()}),
                (frozenset[tuple[key, date]], lambda: {(make_key(), date.max)}),
            ]
        )

    def record(self, depth):
        rng = self.rng
        members = {f"field_{name}": self.any(depth - 1) for name in "abc"[: rng.randint(1, 3)]}
        kinds = {name: kind for name, (kind, _) in members.items()}

        def inputs():
            return {name: make() for name, (_, make) in members.items()}

        style = rng.randrange(7)
        if style == 0:
            return TypedDict("Typed", kinds), lambda: inputs() | {"dropped": "marker"}
        if style <= 2:
            computed = ("id", UUID, dataclasses.field(default_factory=uuid4, compare=False))
            kind = dataclasses.make_dataclass("Data", [*kinds.items(), computed])
            return pydantic.dataclasses.dataclass(kind) if style == 1 else kind, inputs
        fields, keys = {"id": (UUID, Field(default_factory=uuid4)), "note": (str | None, None)}, {}
        is_camel, extra = rng.random() < 0.3, rng.choice(["ignore", "allow", "forbid"])
        for name, kind in kinds.items():
            option = rng.choice(["title", "alias", "validation_alias", "serialization_alias"])
            # Pydantic calls no serializer for an excluded field.
            is_excluded = rng.random() < 0.2
            self.may_be_refused |= is_excluded and self.needs_serializer
            fields[name] = kind, Field(**{option: name.upper()}, exclude=is_excluded)
            keys[name] = to_camel(name) if is_camel else name
            if option in ("alias", "validation_alias"):
                keys[name] = name.upper()
        config = {"extra": extra, "alias_generator": to_camel if is_camel else None}
        model = create_model("Model", __config__=config, **fields)
        more = {"ignore": {"dropped": "marker"}, "allow": {"more": (1,)}, "forbid": {}}[extra]
        if rng.random() < 0.05:
            self.may_be_refused = True
            child = create_model("Child", __base__=model, added=(int, 1))
            return model, lambda: child(**{keys[name]: v for name, v in inputs().items()})
        return model, lambda: {keys[name]: v for name, v in inputs().items()} | more


def described(value):
    """Everything that a handler can read from a value, independently of the code under test."""
    if isinstance(value, BaseModel):
        return type(value), described(vars(value)), described(value.model_extra)
    if dataclasses.is_dataclass(value):
        return type(value), described(vars(value))
    if isinstance(value, dict):
        return {repr(key): described(member) for key, member in value.items()}
    if isinstance(value, list | tuple):
        return type(value), [described(item) for item in value]
    if isinstance(value, set | frozenset):
        return type(value), sorted(map(repr, value))
    if isinstance(value, SecretStr):
        return SecretStr, value.get_secret_value()
    return type(value), value.isoformat() if isinstance(value, date | time) else repr(value)


class PropertyTest(unittest.TestCase):
    def test_generated_values_arrive_equal_or_are_refused(self):
        rng, outcomes = random.Random(SEED), Counter()
        while outcomes.total() < VALUES:
            types = Types(rng)
            inner, make = types.record(3)
            model = create_model("Payload", value=(inner, ...))
            producer, worker = Schema("payload", model), Schema("payload", model)
            for _ in range(10):
                try:
                    value = model(value=make())
                except pydantic.ValidationError:  # A choice of a union can reject the other's None.
                    continue
                expected, subject = described(value), f"SCHEMA_SEED={SEED}: {value!r}"
                try:
                    text = json.dumps(producer.encode(value), allow_nan=False)
                except ValueError as error:
                    self.assertTrue(types.may_be_refused, f"{subject}: {error}")
                    self.assertRegex(str(error), r"^payload\.value", subject)
                    outcomes["refused"] += 1
                    continue
                self.assertEqual(described(worker.decode(json.loads(text))), expected, subject)
                self.assertEqual(described(value), expected, subject)
                self.assertEqual("marker" in text, "marker" in repr(expected), subject)
                outcomes["equal"] += 1
        print(f"SCHEMA_SEED={SEED}: {dict(outcomes)}")
        self.assertGreater(outcomes["equal"], 0.7 * VALUES, f"SCHEMA_SEED={SEED}")
