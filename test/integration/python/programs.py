"""A worker that runs the programs of test/programs, and prints their events as lines of JSON.

It follows interpreter.ts. A blocking handler drives the same coroutines, which then never yield.
"""

import asyncio
import itertools
import json
import logging
import os
import sys
import threading
import time

from quorumq import (
    AsyncClient,
    Client,
    FailTask,
    QuorumQError,
    TaskAborted,
    TaskFailedError,
    _engine,
    _lease,
    task,
)

SETTINGS = json.loads(sys.argv[1])
IS_ASYNC = SETTINGS["style"] == "async"
CALLS = ("run", "sleep", "wait", "child")

# Every stop waits for the last claim.
_engine._CLAIM_WAIT_SECONDS = 1
for logger in ("quorumq", "asyncio"):
    logging.getLogger(logger).addHandler(logging.NullHandler())

executions = itertools.count(SETTINGS["first"])
limiter = asyncio.Semaphore(2) if IS_ASYNC else threading.Semaphore(2)


class StepError(Exception):
    def __init__(self, step):
        super().__init__(f"{step} has failed")
        self.step = step


class Declined(StepError):
    pass


class Busy(StepError):
    pass


class Bug(Exception):
    pass


ERRORS = {"Declined": Declined, "Busy": Busy, "FailTask": FailTask}


def describe_error(error):
    if isinstance(error, StepError):
        return f"!{type(error).__name__} {error.step}"
    if isinstance(error, FailTask):
        return f"!FailTask {error}"
    if isinstance(error, Bug):
        return "!Bug"
    if isinstance(error, TaskFailedError):
        return f"!child {error.state}"
    if "failure of a parallel branch" in str(error):
        return "!abandoned"
    is_canceled = isinstance(error, QuorumQError) and error.code == "canceled"
    return "!canceled" if is_canceled else f"!{error!r}"


def digest(value, text):
    for character in text.replace("!abandoned", "!canceled"):
        value = (value * 31 + ord(character)) % 1_000_003
    return value


def drive(coroutine):
    try:
        coroutine.send(None)
    except StopIteration as end:
        return end.value
    raise AssertionError("a blocking handler has yielded")


def adapted(coroutine):
    """Returns what a function of the handler's style returns."""
    return coroutine if IS_ASYNC else drive(coroutine)


async def resolved(value):
    return await value if IS_ASYNC else value


async def pause(ms):
    await resolved((asyncio.sleep if IS_ASYNC else time.sleep)(ms / 1000))


async def pause_uninterrupted(ms):
    """The checker expects a step to ignore its abort, which cancels an async function."""
    end = time.monotonic() + ms / 1000
    while (left := end - time.monotonic()) > 0:
        try:
            await pause(left * 1000)
        except asyncio.CancelledError:
            continue


def queue_of(program):
    return ("hooked" if "hook" in program else "plain") + SETTINGS["suffix"]


class Scope:
    def __init__(self, step, prefix="", suffix=""):
        self.step, self.prefix, self.suffix = step, prefix, suffix

    def own(self, node):
        return f"n{node['id']}{self.suffix}"

    def full(self, node):
        return self.prefix + self.own(node)


interpreters = []


def report_loss(lease, reason, lose=_lease.Lease._lose):
    """A handler that has returned does not see a loss, although its branches may still run."""
    for one in interpreters:
        if reason == "lease_lost" and one.context._state is lease._execution.state:
            one.emit("aborted", worker=one.worker)
    lose(lease, reason)


_lease.Lease._lose = report_loss


class Interpreter:
    def __init__(self, job, context):
        self.job, self.context, self.worker = job, context, next(executions)
        self.is_probed = False

    def emit(self, kind, **fields):
        event = {"kind": kind, "task": self.job["path"], "ms": time.time_ns() // 10**6, **fields}
        os.write(1, f"{json.dumps(event)}\n".encode())

    async def start(self, node, value):
        self.emit("start")
        interpreters.append(self)
        try:
            return await self.evaluate(node, Scope(self.context.step), value)
        except (TaskAborted, asyncio.CancelledError):
            self.emit("aborted", worker=self.worker)
            raise

    async def evaluate(self, node, scope, value):
        match node["kind"]:
            case "seq" | "chain":
                for one in node["nodes"]:
                    value = await self.evaluate(one, scope, value)
                return value
            case "if":
                return await self.evaluate(node["nodes"][value % len(node["nodes"])], scope, value)
            case "repeat":
                for i in range(node["times"]):
                    inner = Scope(scope.step, scope.prefix, f"{scope.suffix}.{i}")
                    value = await self.evaluate(node["body"], inner, value)
                return value
            case "try":
                return await self.attempt(node, scope, value)
            case "throw":
                raise Bug("an error outside steps")
            case "io":
                await pause(node.get("ms", 0))
                return await self.evaluate(node["body"], scope, value) if "body" in node else value
            case "limit":
                await resolved(limiter.acquire())
                try:
                    return await self.evaluate(node["body"], scope, value)
                finally:
                    limiter.release()
            case "ask":
                return await self.join(expand_ask(node), scope, value)
            case "all" | "allSettled" | "race" | "inTurn":
                return await self.join(node, scope, value)
        return digest(value, await self.receive(node, scope, value))

    async def receive(self, node, scope, value):
        name = scope.full(node)
        seen = {"name": name, "steps": [name], "isPrompt": False}
        try:
            result = await resolved(self.call(node, scope, value))
        except Exception as error:
            # What the branches see while the client probes them is not stored.
            self.is_probed = self.is_probed or "has failed in another branch" in str(error)
            if not self.is_probed:
                self.emit("saw", outcome=describe_error(error), **seen)
            raise
        text = "nothing" if result is None else str(getattr(result, "payload", result))
        if not self.is_probed:
            self.emit("saw", outcome=text, **seen)
        return text

    def call(self, node, scope, value):
        name, full = scope.own(node), scope.full(node)
        step = scope.step.cleanup if node.get("cleanup") else scope.step
        duration = f"{node['ms']}ms" if "ms" in node else None
        match node["kind"]:
            case "sleep":
                return step.sleep(name, duration)
            case "wait":
                return step.wait_for(name, signal=node["signal"], timeout=duration)
            case "child":
                program = node["program"]
                job = {"path": f"{self.job['path']}>{full}", "program": program, "input": value}
                return step.invoke(queue_of(program), job, name=name, timeout=duration)
            case "loop":
                return step.loop(name, value, lambda *args: adapted(self.round(node, full, *args)))
        return step.run(
            name,
            lambda context: adapted(self.work(node, full, value, context)),
            max_attempts=node.get("maxAttempts", 3),
            backoff_seconds=node.get("backoffMs", 0) / 1000,
        )

    async def round(self, node, name, state, current):
        scope = Scope(current.step, f"{name}/{current.number}/")
        state = await self.evaluate(node["body"], scope, state)
        return state if current.number + 1 < node["times"] else current.done(state)

    async def work(self, node, name, value, context):
        is_outage, key = SETTINGS["isOutage"], context.idempotency_key
        fields = {"name": name, "attempt": context.attempt, "input": value, "key": key}
        self.emit("attempt", isOutage=is_outage, worker=self.worker, **fields)
        if "ms" in node:
            await pause_uninterrupted(node["ms"])
        if context.attempt <= node.get("fails", 0) or (is_outage and node.get("needsService")):
            raise ERRORS[node.get("error", "Busy")](name)
        if "sends" in node:
            signal = node["sends"]["signal"]
            self.emit("send", id=self.context.task.id, name=signal, payload=f"from {name}")
        return f"{name} of {value}"

    async def attempt(self, node, scope, value):
        try:
            value = await self.evaluate(node["body"], scope, value)
        except Exception as error:
            value = digest(value, describe_error(error))
            if "catch" not in node or not isinstance(error, ERRORS.get(node.get("only"), Exception)):
                raise
            value = await self.evaluate(node["catch"], scope, value)
            if node.get("rethrows"):
                raise
        finally:
            if "finally" in node:
                value = await self.evaluate(node["finally"], scope, value)
        return value

    async def join(self, node, scope, value):
        async def branch(one):
            run = self.receive if one["kind"] in CALLS else self.evaluate
            return str(await run(one, scope, value))

        branches = [asyncio.create_task(branch(one)) for one in node["nodes"]]
        if node["kind"] == "race":
            done, _ = await asyncio.wait(branches, return_when=asyncio.FIRST_COMPLETED)
            return digest(value, next(one for one in branches if one in done).result())
        if node["kind"] == "inTurn":
            output = value
            for one in branches:
                output = digest(output, await one)
            return output
        outcomes = await asyncio.gather(*branches, return_exceptions=node["kind"] == "allSettled")
        texts = (one if isinstance(one, str) else describe_error(one) for one in outcomes)
        return digest(value, ",".join(texts))


def expand_ask(node):
    signal = f"answer{node['id']}"
    wait = {"kind": "seq", "nodes": [{"kind": "wait", "id": node["id"] + 1, "signal": signal}]}
    question = {"kind": "run", "id": node["id"] + 2, "sends": {"signal": signal}}
    return {"kind": "all", "nodes": [wait, {**node, "kind": "io", "body": question}]}


def entry(state=None):
    """Returns the handler, or the hook for a final state."""

    async def run(job, context, error=None):
        program = job["program"]
        start = (program["hook"], digest(0, state)) if state else (program["body"], job["input"])
        return await Interpreter(job, context).start(*start)

    async def handle(job, context):
        return await run(job, context)

    if IS_ASYNC:
        return run if state else handle
    if state:
        return lambda job, context, error=None: drive(run(job, context))
    return lambda job, context: drive(run(job, context))


OPTIONS = {
    "tasks": [
        task(queue_of({}))(entry()),
        task(queue_of({"hook": 1}), on_cancel=entry("canceled"), on_failure=entry("failed"))(entry()),
    ],
    "concurrency": 30,
    "lease_seconds": 4,
}


async def main():
    async with AsyncClient(SETTINGS["url"]) as client:
        await client.create_worker(**OPTIONS).run()


if IS_ASYNC:
    asyncio.run(main())
else:
    with Client(SETTINGS["url"]) as client:
        client.create_worker(**OPTIONS).run()
