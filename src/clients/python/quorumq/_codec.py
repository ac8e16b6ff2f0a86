"""Codecs transform values on their way to and from the server. The formats are TypeScript's."""

import base64
import hashlib
import hmac
import json
import os
from collections.abc import Iterable
from dataclasses import dataclass
from typing import Any, Literal, Protocol, TypeAlias

ValueKind: TypeAlias = Literal["payload", "result", "step", "signal", "output"]

_KEY_BYTES = 32
_NONCE_BYTES = 12


@dataclass(frozen=True)
class CodecContext:
    """What a value is."""

    kind: ValueKind
    queue: str | None
    """That of its task. It is None only in `decode`, if the server's response does not name it."""
    is_deterministic: bool = False
    """Whether `encode` must return the same text for the same value, as for a declared schedule."""


class Codec(Protocol):
    """Converts JSON text to JSON text. Its methods run on any thread, and should not block."""

    def encode(self, text: str, context: CodecContext, /) -> str: ...

    def decode(self, text: str, context: CodecContext, /) -> str:
        """Must return a text that `encode` has not produced as it is."""


class CodecError(Exception):
    """A stored value cannot be decoded, for example because its key is missing."""

    __module__ = "quorumq"


def is_envelope(data: Any) -> bool:
    return type(data) is dict and data.get("$type") == "encrypted"


class _Key:
    def __init__(self, given: bytes | str, name: str) -> None:
        try:
            from cryptography.hazmat.primitives.ciphers.aead import AESGCM
        except ImportError as error:
            raise ImportError("aes_gcm_codec needs the extra quorumq[encryption]") from error
        try:
            secret = _from_base64(given) if isinstance(given, str) else given
        except ValueError:
            secret = b""
        if not isinstance(secret, bytes) or len(secret) != _KEY_BYTES:
            advice = f"create one with `openssl rand -base64 {_KEY_BYTES}`"
            raise ValueError(f"{name}: must be {_KEY_BYTES} bytes, or their base64; {advice}")
        self.id = hashlib.sha256(secret).hexdigest()[:8]
        self._cipher = AESGCM(hmac.digest(secret, b"quorumq encrypt", "sha256"))
        self._nonce_key = hmac.digest(secret, b"quorumq nonce", "sha256")

    def encrypt(self, plain: bytes, is_deterministic: bool) -> bytes:
        if is_deterministic:
            nonce = hmac.digest(self._nonce_key, plain, "sha256")[:_NONCE_BYTES]
        else:
            nonce = os.urandom(_NONCE_BYTES)
        return nonce + self._cipher.encrypt(nonce, plain, None)

    def decrypt(self, data: bytes) -> bytes:
        return self._cipher.decrypt(data[:_NONCE_BYTES], data[_NONCE_BYTES:], None)


def _from_base64(text: str) -> bytes:
    """Accepts both alphabets, with or without padding."""
    digits = text.strip().rstrip("=")
    return base64.b64decode(digits + "=" * (-len(digits) % 4), altchars="-_", validate=True)


class _AesGcm:
    def __init__(self, keys: list[_Key]) -> None:
        self._current = keys[0]
        self._keys = {key.id: key for key in keys}

    def encode(self, text: str, context: CodecContext, /) -> str:
        data = base64.b64encode(self._current.encrypt(text.encode(), context.is_deterministic))
        return f'{{"$type":"encrypted","key":"{self._current.id}","data":"{data.decode()}"}}'

    def decode(self, text: str, context: CodecContext, /) -> str:
        if not is_envelope(envelope := json.loads(text)):
            return text
        key_id = str(envelope.get("key"))
        if key_id not in self._keys:
            raise CodecError(f"it is encrypted with the key {key_id}, which the codec lacks")
        try:
            return self._keys[key_id].decrypt(base64.b64decode(envelope["data"])).decode()
        except Exception as error:
            raise CodecError(f"it is damaged, or not encrypted with the key {key_id}") from error


def aes_gcm_codec(keys: Iterable[bytes | str]) -> Codec:
    """Encrypts with AES-256-GCM. The first key encrypts, and all decrypt.

    A key has 32 bytes, and may be given in base64. Requires the extra `quorumq[encryption]`.
    """
    if isinstance(keys, str | bytes) or not (given := list(keys)):
        raise ValueError("keys: must be a list with at least one key")
    return _AesGcm([_Key(key, f"keys[{i}]") for i, key in enumerate(given)])
