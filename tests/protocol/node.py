"""A node that joins one member over UDP, and initiates sessions with it."""

import socket
import time
from collections.abc import Iterator
from ipaddress import ip_address
from secrets import randbelow, randbits, token_bytes

from cluster import Invitation, Welcome
from handshake import (
    LEVEL,
    Attempt,
    Handshake,
    JoinHandshake,
    KemKey,
    MemberHandshake,
    capabilities,
)
from keys import Identity, Session
from wire import (
    CONTROL,
    ECHO_REPLY,
    ECHO_REQUEST,
    ProtocolError,
    Reader,
    le,
    require,
    sized,
    varint,
)

# Seconds.
RETRY_INTERVAL = 1
TIMEOUT = 30

# The first bytes of the frames of a join.
READY, CHUNK, MISSING, DONE = (CONTROL + varint(variant) for variant in range(4))
MAX_MISSING = 32
JOIN_INDEX_BIT = 2**31
# Type and length of the extra field.
PROOF_FIELD = bytes([4, 16])


def retries() -> range:
    return range(TIMEOUT // RETRY_INTERVAL)


class Node:
    def __init__(self, name: str, invitation: Invitation) -> None:
        self.name = name
        self.invitation = invitation
        self.identity = Identity(token_bytes(64))
        self.generation, self.counter, self.instance = int(time.time()), 0, randbits(64)
        # Sessions with the member, the current one last.
        self.sessions: list[Session] = []
        address = invitation.member.addresses[0]
        family = socket.AF_INET6 if ":" in address[0] else socket.AF_INET
        self.socket = socket.socket(family, socket.SOCK_DGRAM)
        self.socket.connect(address)

    def join(self, cipher: str) -> tuple[Session, Welcome]:
        identity, invitation = self.identity, self.invitation
        claim = b"weft join claim 1" + invitation.cluster_id + invitation.id
        claim += identity.noise_key + invitation.member.noise_key
        payload = identity.node_id + sized(identity.signing_key.sign(claim))
        payload += sized(self.name.encode()) + varint(self.generation)
        proof = PROOF_FIELD + invitation.proof if invitation.proof else b""
        payload += capabilities(cipher) + sized(LEVEL + proof)
        for _ in retries():
            handshake = JoinHandshake(self._attempt(cipher, payload, JOIN_INDEX_BIT), invitation)
            if session := self._initiate(handshake):
                break
        else:
            raise ProtocolError("no response to the join initiation")
        welcome = self._fetch_welcome(session, READY + handshake.proof())
        own = welcome.members.get(identity.node_id)
        is_admitted = own is not None and own.noise_key == identity.noise_key
        require(is_admitted, "the roster lacks this node's admission")
        return session, welcome

    def connect(self, welcome: Welcome, cipher: str) -> Session:
        """Creates or renews the session, and confirms the keys with an echo."""
        kem, peer = KemKey(token_bytes(64)), self.invitation.member.node_id
        for _ in retries():
            self.counter += 1
            payload = self.identity.node_id
            payload += varint(self.generation) + varint(self.counter) + varint(self.instance)
            payload += capabilities(cipher) + sized(b"") + sized(LEVEL + kem.extra)
            handshake = MemberHandshake(self._attempt(cipher, payload), welcome, peer, kem)
            if session := self._initiate(handshake):
                require("kem_secret" in session.secrets, "the session is not post-quantum")
                self.sessions.append(session)
                self.confirm(session)
                return session
        raise ProtocolError("no response to the initiation")

    def confirm(self, session: Session) -> None:
        """Fails unless both a request and its reply use this session."""
        require(any(self.echo(session) is session for _ in retries()), "no echo reply")

    def echo(self, session: Session) -> Session | None:
        """Sends one echo request. Returns the session in which the reply arrives."""
        nonce = token_bytes(8)
        self.socket.send(session.seal(ECHO_REQUEST + nonce))
        for carrier, frame in self._frames():
            if frame.startswith(ECHO_REPLY + nonce):
                require(frame[10:] == source(self.socket.getsockname()), "wrong source in an echo")
                return carrier
        return None

    def keep_alive(self) -> None:
        """Exchanges an echo, and answers the member's echo requests for a second."""
        self.confirm(self.sessions[-1])
        for _ in self._frames():
            pass

    def _attempt(self, cipher: str, payload: bytes, index_bit: int = 0) -> Attempt:
        index = 256 + randbelow(JOIN_INDEX_BIT - 256)
        return Attempt(self.identity, cipher, le(index | index_bit, 4), token_bytes(32), payload)

    def _initiate(self, handshake: Handshake) -> Session | None:
        for datagram in handshake.datagrams:
            self.socket.send(datagram)
        return next(filter(None, map(handshake.receive, self._datagrams())), None)

    def _fetch_welcome(self, session: Session, request: bytes) -> Welcome:
        chunks: dict[int, bytes] = {}
        for _ in retries():
            self.socket.send(session.seal(request))
            for frame in filter(None, map(session.open, self._datagrams())):
                reader = Reader(frame)
                require(reader.take(2) == CHUNK, "unexpected frame in a join")
                index, total = reader.varint(), reader.varint()
                chunks[index] = reader.sized()
                reader.end()
                missing = [varint(i) for i in range(total) if i not in chunks][:MAX_MISSING]
                if not missing:
                    self.socket.send(session.seal(DONE))
                    return Welcome(b"".join(chunks[i] for i in range(total)))
                request = MISSING + varint(len(missing)) + b"".join(missing)
        raise ProtocolError("the welcome is incomplete")

    def _frames(self) -> Iterator[tuple[Session, bytes]]:
        """Answers echo requests, and yields all other frames."""
        for datagram in self._datagrams():
            for session in self.sessions:
                frame = session.open(datagram)
                if frame and frame.startswith(ECHO_REQUEST):
                    reply = ECHO_REPLY + frame[2:10] + source(self.socket.getpeername())
                    self.socket.send(self.sessions[-1].seal(reply))
                elif frame:
                    yield session, frame

    def _datagrams(self) -> Iterator[bytes]:
        """Yields the datagrams that arrive until the next retry is due."""
        deadline = time.monotonic() + RETRY_INTERVAL
        while (remaining := deadline - time.monotonic()) > 0:
            self.socket.settimeout(remaining)
            try:
                yield self.socket.recv(65535)
            except TimeoutError:
                return


def source(address: tuple[str, int]) -> bytes:
    """Encodes an address for an echo reply."""
    return le(address[1], 2) + ip_address(address[0]).packed
