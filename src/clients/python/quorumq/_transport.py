"""Sends requests to a cluster, with the retry rules of src/docs/reference/errors.md."""

import math
import random
import ssl
import time
from collections.abc import Callable, Mapping
from contextlib import nullcontext, suppress
from dataclasses import dataclass, replace
from typing import Any

import httpx

from . import _kit
from ._cluster import Cluster, Node
from ._errors import QuorumQError
from ._io import IO
from ._pipeline import Pipeline
from ._records import Json

VERSION = "0.2.0"

# How long a node may take to connect or respond before it is presumed hung.
_PATIENCE_SECONDS = 2
_MEMBERS_SECONDS = 60
_BACKOFF_SECONDS = 0.05
_BACKOFF_SECONDS_MAX = 2
# An election would have finished after this many attempts, so the node is probably partitioned.
_NO_LEADER_ATTEMPTS = 4
# How often, and how many, nodes are asked for the leaders.
_SEARCH_SECONDS = 2
_SEARCH_NODES = 4

# The request may have taken effect.
AMBIGUOUS = frozenset({"unknown_outcome", "timeout", "internal"})
# The request had no effect, and can succeed later or on another node.
_LATER = frozenset({"rate_limited", "no_leader", "overloaded", "issuer_unavailable"})
_ELSEWHERE = frozenset({"draining", "not_leader", "unavailable"})
# An earlier attempt would have failed in the same way, or its success would have prevented these.
_CONCLUSIVE = frozenset(
    {
        "invalid_argument",
        "payload_too_large",
        "idempotency_conflict",
        "queue_closed",
        "batch_closed",
    }
)

# For responses of a proxy, which have no code.
_CODE_OF_STATUS = {
    401: "unauthenticated",
    403: "permission_denied",
    404: "not_found",
    408: "timeout",
    413: "payload_too_large",
    429: "rate_limited",
    502: "unknown_outcome",
    503: "draining",
    504: "unknown_outcome",
}


@dataclass(frozen=True)
class Request:
    method: str
    path: str
    """Below /v1, with the query."""
    body: bytes | None = None
    is_repeatable: bool = True
    """Whether it is safe to execute twice."""
    reports_doubt: bool = True
    """Whether a write reports unknown_outcome if an earlier attempt may have taken effect."""
    wait_seconds: float = 0
    """How long the server may hold the request before it responds."""
    patience_seconds: float | None = None
    """Replaces _PATIENCE_SECONDS for a request that takes longer."""
    is_raw: bool = False
    """Whether the response bypasses the codec."""
    headers: Mapping[str, str] | None = None
    reads_etag: bool = False
    """Whether the response is returned as a pair with its ETag."""
    other_body: Callable[[], bytes] | None = None
    """Returns a body for another shard, for a request that has found no leader."""
    on_doubt: Callable[[], None] | None = None
    """Called for each failed attempt that may have taken effect."""


def backoff_seconds(failures: int) -> float:
    backoff = min(_BACKOFF_SECONDS * 2.0 ** min(failures, 16), _BACKOFF_SECONDS_MAX)
    return backoff * random.uniform(0.5, 1)


class Retries:
    """The failed attempts of one operation."""

    def __init__(self, deadline: float, *, is_repeatable: bool, reports_doubt: bool) -> None:
        self.deadline = deadline
        self.count = 0
        self._is_repeatable = is_repeatable
        self._reports_doubt = reports_doubt
        self._is_in_doubt = False
        self._had_internal = False

    def may_move(self, error: QuorumQError) -> bool:
        """Whether the shard has no leader, and no attempt can have taken effect there."""
        return error.code == "no_leader" and not self._is_in_doubt

    def delay_after(self, error: QuorumQError) -> float:
        """Returns the seconds to wait before the next attempt, or raises the error to report."""
        code = error.code
        may_retry = code in _LATER or code in _ELSEWHERE
        if code in AMBIGUOUS:
            may_retry = self._is_repeatable and not (code == "internal" and self._had_internal)
            self._is_in_doubt = self._reports_doubt
            self._had_internal |= code == "internal"
        delay = backoff_seconds(self.count)
        # An election takes less than the second that Retry-After can express.
        if code in _LATER and code != "no_leader":
            delay = max(delay, error.retry_after_seconds)
        self.count += 1
        if may_retry and time.monotonic() + delay < self.deadline:
            return delay
        if self._is_in_doubt and code not in _CONCLUSIVE and code != "unknown_outcome":
            text = f"the request may have taken effect, but could not be confirmed: {error}"
            raise QuorumQError("unknown_outcome", text) from error
        raise error


class Transport:
    def __init__(self, cluster: Cluster, io: IO, pipeline: Pipeline) -> None:
        self.cluster = cluster
        self.pipeline = pipeline
        self.io = io
        self.ordered_queues: set[object] = set()
        """The queues that `ensure_order` has checked."""
        self.ordered_outbox_queues: set[str] = set()
        """The queues to which calls with `tx` have written tasks whose order matters."""
        self._is_closed = False

    async def close(self) -> None:
        self._is_closed = True
        await self.io.close()

    async def request(
        self,
        request: Request,
        timeout_seconds: float | None = None,
        is_wanted: Callable[[], bool] = lambda: True,
    ) -> Any:
        """Returns the parsed response. It is None if empty, or if `is_wanted` ended the retries."""
        timeout = self.cluster.timeout_seconds if timeout_seconds is None else timeout_seconds
        retries = Retries(
            time.monotonic() + timeout + request.wait_seconds,
            is_repeatable=request.is_repeatable,
            reports_doubt=request.reports_doubt and request.method != "GET",
        )
        while is_wanted():
            try:
                return await self.attempt(request, retries.deadline, retries.count)
            except QuorumQError as error:
                if request.on_doubt is not None and error.code in AMBIGUOUS:
                    request.on_doubt()
                delay = retries.delay_after(error)
                if request.other_body is not None and retries.may_move(error):
                    request = replace(request, body=request.other_body())
                    delay = delay if retries.count > 1 else 0
            await self.io.sleep(delay)
        return None

    def check_open(self) -> None:
        if self._is_closed:
            raise QuorumQError("closed", "the client is closed")

    async def attempt(self, request: Request, deadline: float, failures: int) -> Any:
        """Sends a request to the current node. After a failure, chooses the node for the next."""
        cluster = self.cluster
        async with nullcontext() if request.wait_seconds else self.io.slot():
            self.check_open()
            node = cluster.current
            if (server := _kit.current) is not None:
                node = Node(server.url, is_configured=False, verified_at=math.inf)
            seconds = max(deadline - time.monotonic(), 0.001)
            # The patience grows, so that a slow node cannot be mistaken for a hung one forever.
            patience = (request.patience_seconds or _PATIENCE_SECONDS) * (1 + failures)
            try:
                await self._verify(node, min(seconds, _PATIENCE_SECONDS * (1 + failures / 4)))
            except QuorumQError:
                cluster.leave(node)
                raise
            if request.is_repeatable:
                seconds = min(seconds, request.wait_seconds + patience)
            response = await self._send_with_token(node, request, seconds)
        body = _json_of(response)
        if response.is_success and (body is not None or not response.content):
            cluster.has_progress = True
            # An update reads only settings, which do not depend on unavailable shards.
            if body and "missingShards" in body and not request.reads_etag:
                self._accept_missing(body["missingShards"])
            if self.pipeline.codec is not None and not request.is_raw:
                self.pipeline.decode_response(body)
            return (body, response.headers.get("etag")) if request.reads_etag else body
        error = _error_of_response(node, response, body)
        if error.code == "not_leader":
            self._follow(node, cluster.url_of(str((body or {}).get("leader", ""))), error)
        elif error.code in ("draining", "unknown_outcome"):
            cluster.leave(node)
        elif error.code == "no_leader":
            await self.find_leaders(node, failures)
        raise error

    def _accept_missing(self, shards: list[int]) -> None:
        if self.cluster.on_missing_shards is None:
            text = f"the shards {shards} are missing; a client with on_missing_shards accepts that"
            raise QuorumQError("no_leader", text)
        self.cluster.on_missing_shards(shards)

    async def find_leaders(self, node: Node, failures: int) -> None:
        """Learns which shards have a leader. After an election's time, looks for a better node.

        If only some shards are down, leaving the node would disturb the calls for the others.
        """
        cluster, now = self.cluster, time.monotonic()
        if now - cluster.leaders_read_at >= _SEARCH_SECONDS:
            cluster.leaders_read_at = now
            cluster.led_shards = await self._led_shards(node) or ()
        if failures < _NO_LEADER_ATTEMPTS or now - cluster.others_asked_at < _SEARCH_SECONDS:
            return
        is_stuck = not (cluster.has_progress and cluster.led_shards)
        cluster.others_asked_at, cluster.has_progress = now, False
        for other in cluster.others(node)[:_SEARCH_NODES]:
            shards = await self._led_shards(other)
            if shards is not None and len(shards) + is_stuck > len(cluster.led_shards):
                node.failed_at, cluster.current, cluster.led_shards = now, other, shards
                return

    async def _led_shards(self, node: Node) -> list[int] | None:
        """Returns the shards whose leaders a node can reach, or None if it is of no use."""
        try:
            response = await self._send(node, Request("GET", "/cluster/nodes"), "", 1)
            listing = _json_of(response)
            if not response.is_success or listing is None:
                return None
            self.cluster.verify(node, listing)
        except httpx.TransportError, QuorumQError:
            node.failed_at = time.monotonic()
            return None
        members = [one for one in listing.get("nodes", ()) if one.get("reachable")]
        return [shard for one in members for shard in one["shardsLed"]]

    def _follow(self, node: Node, leader: str, error: QuorumQError) -> None:
        """Follows a redirect only to a member. Leaving a node reads the list of members again."""
        if leader in self.cluster.nodes:
            self.cluster.current = self.cluster.nodes[leader]
        else:
            error.message = f"{node.url} redirected to {leader!r}, which is not a known member"
            self.cluster.leave(node)

    async def _verify(self, node: Node, seconds: float) -> None:
        """Checks that a node is running and in the cluster, before it sees a token or payload."""
        if time.monotonic() - node.verified_at < _MEMBERS_SECONDS:
            return
        try:
            response = await self._send(node, Request("GET", "/cluster/nodes"), "", seconds)
        except httpx.TransportError as error:
            # Later, or with other nodes to try, it may be the fault of one node.
            is_first = not self.cluster.was_reached and len(self.cluster.nodes) == 1
            code = "tls" if is_first and _is_tls_failure(error) else "unavailable"
            raise QuorumQError(code, _describe(node, error)) from error
        if response.status_code in (429, 502, 503, 504):
            raise QuorumQError("unavailable", f"{node.url} sent HTTP {response.status_code}")
        self.cluster.verify(node, (response.is_success and _json_of(response)) or {})

    async def _send_with_token(
        self, node: Node, request: Request, seconds: float
    ) -> httpx.Response:
        token = await self.cluster.token(self.io)
        try:
            response = await self._send(node, request, token, seconds)
            if response.status_code == 401:
                renewed = await self.cluster.token(self.io, refresh=True)
                if renewed != token:
                    response = await self._send(node, request, renewed, seconds)
        except httpx.TransportError as error:
            self.cluster.leave(node)
            is_unsent = isinstance(error, httpx.ConnectError | httpx.ConnectTimeout)
            code = "timeout" if request.method == "GET" else "unknown_outcome"
            raise QuorumQError(
                "unavailable" if is_unsent else code, _describe(node, error)
            ) from error
        return response

    async def _send(
        self, node: Node, request: Request, token: str, seconds: float
    ) -> httpx.Response:
        # With forwarding, any node accepts a write to any shard. Only claims are still redirected.
        headers = {"user-agent": f"quorumq-python/{VERSION}", "quorumq-forward": "yes"}
        headers.update(request.headers or {})
        if token:
            headers["authorization"] = f"Bearer {token}"
        if request.body is not None:
            headers["content-type"] = "application/json"
        timeout = httpx.Timeout(seconds, connect=min(seconds, 2 * _PATIENCE_SECONDS))
        return await self.io.send(
            httpx.Request(
                request.method,
                f"{node.url}/v1{request.path}",
                headers=headers,
                content=request.body,
                extensions={"timeout": timeout.as_dict()},
            )
        )


def error_of_body(body: Json) -> QuorumQError:
    """Converts the body of a failed request, or a failed item of a batch."""
    error = QuorumQError(body["code"], body["error"])
    error.field, error.request_id = body.get("field"), body.get("requestId")
    return error


def _error_of_response(node: Node, response: httpx.Response, body: Json | None) -> QuorumQError:
    status = response.status_code
    if body and isinstance(body.get("code"), str) and isinstance(body.get("error"), str):
        error = error_of_body(body)
    else:
        code = _CODE_OF_STATUS.get(status, "internal" if status >= 500 else "invalid_argument")
        error = QuorumQError(code, f"{node.url} sent HTTP {status}, but not as a QuorumQ node")
    with suppress(ValueError):
        error.retry_after_seconds = int(response.headers.get("retry-after", "0"))
    return error


def _json_of(response: httpx.Response) -> Json | None:
    try:
        body = response.json()
    except ValueError:
        return None
    return body if isinstance(body, dict) else None


def _describe(node: Node, error: httpx.TransportError) -> str:
    return f"{node.url} did not respond: {str(error) or type(error).__name__}"


def _is_tls_failure(error: BaseException | None) -> bool:
    while error is not None:
        if type(error) in (ssl.SSLError, ssl.SSLCertVerificationError):
            return True
        error = error.__cause__ or error.__context__
    return False
