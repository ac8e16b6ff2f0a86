"""Checked by mypy, which also reports each `type: ignore` that is not needed."""

from typing import Any

from typing import assert_type

from quorumq import (
    AsyncClient,
    AsyncContext,
    AsyncRound,
    Client,
    Context,
    LoopResult,
    OutboxHandle,
    Round,
    Signal,
    TaskDefinition,
    define_task,
    task,
)


@task("length")
def length(text: str, context: Context) -> int:
    return len(text)


@task("words")
async def words(text: str) -> list[str]:
    return text.split()


def blocking(client: Client) -> None:
    assert_type(client.tasks.enqueue(length, "a").result(), int)
    assert_type(client.tasks.enqueue("length", "a").result(), Any)
    assert_type(client.tasks.enqueue_many([length.with_("a")])[0].result(), int)
    assert_type(client.tasks.handle(words, "id").result(), list[str])
    assert_type(client.tasks.enqueue(length, "a", tx=object()), OutboxHandle[int])
    assert_type(client.tasks.enqueue_many([length.with_("a")], tx=object())[0].result(), int)
    assert_type(client.tasks.handle(length, idempotency_key="k"), OutboxHandle[int])
    assert_type(define_task("a", payload=int), TaskDefinition[int, Any])
    client.tasks.enqueue(length, 7)  # type: ignore[misc]
    client.tasks.enqueue(length, "a", delay=1)  # type: ignore[call-overload]


async def with_asyncio(client: AsyncClient) -> None:
    assert_type(await (await client.tasks.enqueue(words, "a")).result(), list[str])


@task("steps")
def steps(text: str, context: Context) -> None:
    step = context.step
    assert_type(step.run("a", lambda: 1), int)
    assert_type(step.run("b", lambda call: call.idempotency_key, result=str), str)
    assert_type(step.wait_for("c", payload=int), Signal[int] | None)
    assert_type(step.invoke(words, text), list[str])
    assert_type(step.cleanup.start_child(words, text, timeout="1h").result(), list[str])
    step.run("d", lambda: 1, max_attempts=2, time_limit_seconds="1m")
    step.sleep("e", 5)  # type: ignore[arg-type]

    def count(total: int, round: Round) -> int | LoopResult[str]:
        return total + 1 if round.number < 3 else round.done("done")

    assert_type(step.loop("f", 0, count), str)
    step.invoke(length, 7)  # type: ignore[misc]


@task("async-steps")
async def async_steps(text: str, context: AsyncContext) -> None:
    assert_type(await context.step.invoke(length, text), int)
    assert_type(await (await context.step.start_child(length, text)).result(), int)

    async def count(total: int, round: AsyncRound) -> int | LoopResult[str]:
        await round.step.sleep("pause", "1s")
        return total + 1 if round.number < 3 else round.done("done")

    assert_type(await context.step.loop("a", 0, count), str)


def namespaces(client: Client) -> None:
    contract = define_task("a", payload=str, result=int, queue={"ordered": True})
    define_task("a", queue={"orderd": True})  # type: ignore[typeddict-unknown-key]

    @contract.implement
    def implemented(text: str, context: Context) -> int:
        return len(text)

    assert_type(implemented, TaskDefinition[str, int])
    assert_type(client.limits.set("api", rate=1).running, int)
    client.limits.set("api", rate="1")  # type: ignore[arg-type]
    client.queues.update("a", lambda current: {**current, "max_attempts": 2})
    assert_type(next(client.schedules.list()).name, str)
