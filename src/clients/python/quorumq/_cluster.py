"""What a client knows about its cluster: the nodes, their health, and its credentials.

Threads share this state without a lock, which a fork could leave held. A race costs at most an
additional request.
"""

import math
import os
import random
import re
import ssl
import time
import uuid
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import TypeAlias

import httpx

from ._errors import QuorumQError
from ._io import IO, Tls, TlsLoader, logger
from ._options import Duration, to_seconds
from ._records import Json

Token: TypeAlias = str | Callable[[], str]
OnMissingShards: TypeAlias = Callable[[Sequence[int]], object]

_DEFAULT_URL = "http://localhost:8080"
_TOKEN_SECONDS = 5
_LED_SHARDS_SECONDS = 60
# Members may advertise addresses that only they can reach, where each attempt takes seconds.
_AVOID_UNREACHED_SECONDS = 60


@dataclass
class Node:
    url: str
    is_configured: bool
    is_member: bool = False
    """Whether it has been seen in the cluster, or listed by one of its nodes."""
    was_reached: bool = False
    verified_at: float = -math.inf
    """When it last proved to be a running node of the cluster."""
    failed_at: float = -math.inf


class Cluster:
    def __init__(
        self,
        url: str | Sequence[str] | None,
        token: Token | None,
        tls: Tls | ssl.SSLContext | None,
        timeout_seconds: Duration,
    ) -> None:
        urls = _parse_urls(os.environ.get("QUORUMQ_URL") or _DEFAULT_URL if url is None else url)
        self._scheme = urls[0].partition(":")[0]
        self.nodes = {one: Node(one, is_configured=True) for one in urls}
        self.current = self.nodes[urls[0]]
        self.timeout_seconds = to_seconds("timeout_seconds", timeout_seconds, 0.001)
        self.was_reached = False
        self.on_missing_shards: OnMissingShards | None = None
        self.led_shards: Sequence[int] = ()
        """The shards that had a leader when a call last found one without."""
        self.leaders_read_at = self.others_asked_at = -math.inf
        self.has_progress = True
        """Whether any request has succeeded since the other nodes were asked."""
        self._id = ""
        if not isinstance(tls, Tls | ssl.SSLContext | None):
            raise TypeError(f"tls: must be a quorumq.Tls or an ssl.SSLContext, not {tls!r}")
        if self._scheme == "https":
            self.tls = TlsLoader(tls or Tls())
        elif tls is None:
            self.tls = TlsLoader(ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT))
        else:
            raise ValueError("tls: requires an https URL")
        token = os.environ.get("QUORUMQ_TOKEN", "") if token is None else token
        self._token_source = token if callable(token) else None
        self._token = "" if callable(token) else _check_token(token)
        self._token_read_at = -math.inf

    async def token(self, io: IO, *, refresh: bool = False) -> str:
        is_stale = refresh or time.monotonic() - self._token_read_at >= _TOKEN_SECONDS
        if self._token_source is not None and is_stale:
            try:
                self._token = _check_token(await io.call(self._token_source))
            except Exception as error:
                if not self._token:
                    raise QuorumQError("unauthenticated", f"no token: {error}") from error
                logger.warning("could not renew the token, so the old one is used: %s", error)
            self._token_read_at = time.monotonic()
        return self._token

    def verify(self, node: Node, listing: Json) -> None:
        """Accepts a node's response to GET /cluster/nodes, and learns the members from it.

        Raises QuorumQError if the node belongs to another cluster, which must not get the token.
        """
        found = listing.get("clusterId") or ""
        if found != self._id and self._id:
            if not node.is_configured:
                raise QuorumQError("unavailable", f"{node.url} is not a member of the cluster")
            # A known member changes its id when the cluster is restored or created again.
            if found and not node.is_member:
                raise QuorumQError("invalid_argument", f"url: {node.url} is in another cluster")
        node.verified_at = time.monotonic()
        node.was_reached = self.was_reached = True
        if not found:
            return
        self._id, node.is_member = found, True
        nodes = {url: one for url, one in self.nodes.items() if one.is_configured or one is node}
        for member in listing.get("nodes", ()):
            url = self.url_of(member.get("http", ""))
            if url.startswith(f"{self._scheme}://"):
                nodes[url] = self.nodes.get(url) or Node(url, is_configured=False)
                nodes[url].is_member = True
        self.nodes = nodes

    def url_of(self, advertised: str) -> str:
        """While TLS is optional, nodes advertise http, but accept TLS on the same port."""
        return re.sub("^http:", f"{self._scheme}:", advertised.rstrip("/"))

    def new_idempotency_key(self) -> str:
        """Returns a random key. While a shard has no leader, the key names another one."""
        shards, key = self.led_shards, str(uuid.uuid4())
        if not shards or time.monotonic() - self.leaders_read_at >= _LED_SHARDS_SECONDS:
            return key
        return f"quorumq-shard-{random.choice(shards)}:{key}"

    def others(self, node: Node) -> list[Node]:
        return sorted((one for one in self.nodes.values() if one is not node), key=_rank)

    def leave(self, node: Node) -> None:
        """Continues with the node whose last failure is the oldest."""
        node.verified_at, node.failed_at = -math.inf, time.monotonic()
        if self.current is node:
            self.current = min(self.nodes.values(), key=_rank)
            if self.current is not node:
                logger.info("switching from %s to %s after an error", node.url, self.current.url)


def _rank(node: Node) -> float:
    is_doubtful = not node.is_configured and not node.was_reached
    return node.failed_at + (_AVOID_UNREACHED_SECONDS if is_doubtful else 0)


def _check_token(token: object) -> str:
    # The message must not contain the token, as that of the HTTP library would.
    if not isinstance(token, str) or not re.fullmatch(r"[\x20-\x7e]*", token.strip()):
        raise ValueError("token: must be a string of printable ASCII characters")
    return token.strip()


def _parse_urls(given: str | Sequence[str]) -> list[str]:
    texts = given.split(",") if isinstance(given, str) else given
    urls = [text.strip().rstrip("/") for text in texts]
    for url in urls:
        try:
            parsed = httpx.URL(url)
        except httpx.InvalidURL as error:
            raise ValueError(f"url: {error}") from None
        if parsed.userinfo:
            raise ValueError("url: must not contain credentials; use the option token")
        if not url.startswith(("http://", "https://")) or not parsed.host:
            raise ValueError(f"url: must be an http or https URL, not {url!r}")
    if len({url.partition(":")[0] for url in urls}) != 1:
        raise ValueError("url: must be one or more URLs, either all http or all https")
    return urls
