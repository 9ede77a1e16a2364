"""The initiator's side of both handshakes, without sockets or randomness."""

import hmac
import warnings
from abc import ABC, abstractmethod
from dataclasses import dataclass

from kyber_py.ml_kem import ML_KEM_768
from noise.connection import Keypair, NoiseConnection

from cluster import Invitation, Welcome
from keys import AES, CHACHA, CIPHERS, Identity, Session, hkdf, mac, sha256
from wire import Datagram, Reader, extra_field, le, require, sized, varint

SHARE_HEADER = Datagram.RESPONSE.header + bytes(8)
SHARE_SIZE = 1088
SHARE_FIELD = 3
# The extra field that announces level 8.
LEVEL = bytes.fromhex("010403f1ffff")


def capabilities(cipher: str) -> bytes:
    """Encodes the capabilities of a node that offers neither VXLAN, ESP nor relaying."""
    return b"\x01" + varint(CIPHERS.index(cipher)) + varint(3) + bytes(3)


class KemKey:
    def __init__(self, seed: bytes) -> None:
        """Takes the seeds d + z of FIPS 203."""
        public, self.private = ML_KEM_768.key_derive(seed)
        self.share: bytes = public[:SHARE_SIZE]
        value = sha256(self.share)[:16] + public[SHARE_SIZE:]
        self.extra: bytes = bytes([SHARE_FIELD, len(value)]) + value


@dataclass
class Attempt:
    """The initiator's inputs to one handshake."""

    identity: Identity
    preferred_cipher: str
    index: bytes
    ephemeral_key: bytes
    payload: bytes


class Handshake(ABC):
    noise_name: bytes
    response_type: Datagram
    # The datagrams that the initiator sends.
    datagrams: list[bytes]

    def __init__(self, attempt: Attempt, peer_key: bytes, prologue: bytes, secret: bytes) -> None:
        self.attempt = attempt
        self.mac1_key = hkdf(secret, b"weft handshake 1", b"mac1")
        self.secrets: dict[str, bytes] = {}
        self.shares: dict[bytes, bytes] = {}
        self.response: bytes | None = None
        self.remote_index = b""
        self.noise = noise = NoiseConnection.from_name(self.noise_name)
        noise.set_as_initiator()
        noise.set_prologue(prologue)
        noise.set_keypair_from_private_bytes(Keypair.STATIC, attempt.identity.private_noise_key)
        noise.set_keypair_from_private_bytes(Keypair.EPHEMERAL, attempt.ephemeral_key)
        noise.set_keypair_from_public_bytes(Keypair.REMOTE_STATIC, peer_key)
        if noise.noise_protocol.is_psk_handshake:
            noise.set_psks(secret)
        # The library warns about any ephemeral key that it has not drawn itself.
        with warnings.catch_warnings(action="ignore"):
            noise.start_handshake()
        self.message = bytes(noise.write_message(attempt.payload))

    def receive(self, datagram: bytes) -> Session | None:
        """Returns the session once the response and its share have arrived, in any order."""
        body = datagram[:-32]
        if not hmac.compare_digest(datagram, self._with_macs(body)):
            return None
        is_response = body[:4] == self.response_type.header and body[8:12] == self.attempt.index
        if body.startswith(SHARE_HEADER):
            self.shares[sha256(body[12:])[:16]] = body[12:]
        elif is_response and self.response is None:
            self.remote_index = body[4:8]
            self.response = self._read_message(body[12:])
        return None if self.response is None else self._finish(Reader(self.response))

    @abstractmethod
    def _finish(self, response: Reader) -> Session | None: ...

    def _with_macs(self, body: bytes) -> bytes:
        return body + mac(self.mac1_key, body) + bytes(16)

    def _read_message(self, message: bytes) -> bytes:
        protocol = self.noise.noise_protocol
        # The library drops these when the handshake ends.
        state, dh = protocol.handshake_state, protocol.dh_fn.dh
        payload = bytes(self.noise.read_message(message))
        self.secrets = {
            "DH result ee": dh(state.e.private, state.re.public),
            "chaining key": state.symmetric_state.ck,
            "initiator's key of Split()": protocol.cipher_state_encrypt.k,
            "responder's key of Split()": protocol.cipher_state_decrypt.k,
        }
        return payload

    def _negotiate_cipher(self, response: Reader) -> str:
        version, cipher, framing = response.be(1), response.varint(), response.varint()
        response.take(3)  # plain_vxlan, esp, relay
        require((version, framing & 3) == (1, 3) and cipher < len(CIPHERS), "unknown capabilities")
        return AES if CIPHERS[cipher] == self.attempt.preferred_cipher == AES else CHACHA


class JoinHandshake(Handshake):
    noise_name = b"Noise_IKpsk1_25519_AESGCM_SHA256"
    response_type = Datagram.JOIN_RESPONSE

    def __init__(self, attempt: Attempt, invitation: Invitation) -> None:
        prologue = b"weft join \x01" + invitation.cluster_id
        super().__init__(attempt, invitation.member.noise_key, prologue, invitation.secret)
        header = Datagram.JOIN_INITIATION.header + attempt.index
        body = invitation.signed_body
        self.datagrams = [self._with_macs(header + le(len(body), 2) + body + self.message)]

    def proof(self) -> bytes:
        """Returns the content of the message `Ready`."""
        signed = b"weft join ready 1" + self.noise.get_handshake_hash()
        return sized(self.attempt.identity.signing_key.sign(signed))

    def _finish(self, response: Reader) -> Session:
        verdict = response.varint()
        require(verdict == 0, f"the member refused the join with verdict {verdict}")
        cipher = self._negotiate_cipher(response)
        response.sized()  # extra
        response.end()
        return Session(self.attempt.index, self.remote_index, cipher, self.secrets)


class MemberHandshake(Handshake):
    noise_name = b"Noise_IK_25519_AESGCM_SHA256"
    response_type = Datagram.RESPONSE

    def __init__(self, attempt: Attempt, welcome: Welcome, peer: bytes, kem: KemKey) -> None:
        prologue = b"weft session \x01" + welcome.cluster_id
        super().__init__(attempt, welcome.members[peer].noise_key, prologue, welcome.secret)
        self.kem = kem
        self.datagrams = [
            self._with_macs(Datagram.INITIATION.header + attempt.index + self.message),
            self._with_macs(SHARE_HEADER + kem.share),
        ]

    def _finish(self, response: Reader) -> Session | None:
        response.varint()  # generation
        response.varint()  # instance
        cipher = self._negotiate_cipher(response)
        require(response.be(1) == 0, "the member refused the session")
        share_hash = extra_field(response.sized(), SHARE_FIELD)
        response.end()
        if share_hash is not None:
            if (share := self.shares.get(share_hash)) is None:
                return None
            self.secrets["kem_secret"] = ML_KEM_768.decaps(self.kem.private, share)
        return Session(self.attempt.index, self.remote_index, cipher, self.secrets)
