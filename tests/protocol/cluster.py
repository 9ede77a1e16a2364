"""Invitations, the welcome and the roster."""

from base64 import urlsafe_b64decode
from dataclasses import dataclass

from keys import hkdf, sha256, verify
from wire import Reader, require

FOUNDING, ADMISSION = 1, 2
RIGHT_TO_INVITE = 1


class Entry:
    def __init__(self, reader: Reader) -> None:
        self.node_id = reader.take(32)
        self.noise_key = reader.take(32)
        self.addresses = [reader.address() for _ in range(reader.varint())]
        self.tcp_port = reader.be(2)


class Invitation:
    def __init__(self, text: str) -> None:
        require(text.startswith("weft1_"), "an invitation begins with weft1_")
        start, _, end = text.removeprefix("weft1_").partition(".")
        data, self.proof = urlsafe_b64decode(start + "=="), urlsafe_b64decode(end + "==")
        content, checksum = data[:-4], data[-4:]
        require(sha256(content)[:4] == checksum, "wrong checksum of the invitation")
        self.signed_body, self.secret = content[:-32], content[-32:]
        reader = Reader(self.signed_body[:-64])
        require(reader.be(1) == 1, "unknown version of the invitation")
        self.cluster_id, self.id, issuer = reader.take(16), reader.take(16), reader.take(32)
        self.issued_at, self.expires_at, self.uses = (reader.varint() for _ in range(3))
        entries = [Entry(reader) for _ in range(reader.varint())]
        reader.end()
        verify(issuer, b"weft invitation 1", self.signed_body)
        if self.id.endswith(b"weft"):
            digest = sha256(b"weft invitation proof 1" + self.proof)
            require(self.id == digest[:12] + b"weft", "wrong proof of the invitation")
        members = [entry for entry in entries if entry.addresses]
        require(bool(members), "the invitation has no address")
        self.member = members[0]

    def derives_from(self, cluster_secret: bytes) -> bool:
        return self.secret == hkdf(cluster_secret, b"weft invitation 1", self.signed_body)


@dataclass
class Member:
    noise_key: bytes
    rights: int
    name: str
    admission: bytes


class Welcome:
    def __init__(self, data: bytes) -> None:
        reader = Reader(data)
        self.cluster_id, self.secret = reader.take(16), reader.take(32)
        reader.take(5)  # range, prefix_length
        roster = [reader.sized() for _ in range(reader.varint())]
        for _ in range(reader.varint()):  # seeds
            reader.take(32)
            for _ in range(reader.varint()):
                require(reader.varint() <= 1, "unknown transport of a seed")
                reader.address()
        reader.end()
        self.members = verify_roster(self.cluster_id, roster)


def verify_roster(cluster_id: bytes, records: list[bytes]) -> dict[bytes, Member]:
    """Returns the admitted nodes by id. Removals are verified, but not applied."""
    require(bool(records) and sha256(records[0])[:16] == cluster_id, "wrong founding record")
    members: dict[bytes, Member] = {}
    # The issuer, index and previous hash with which a record may begin.
    positions = {(records[0][:32], 0, bytes(32))}
    for number, record in enumerate(records):
        reader = Reader(record[:-64])
        issuer, index, previous, kind = reader.take(32), reader.be(4), reader.take(32), reader.be(1)
        require((kind == FOUNDING) == (number == 0), "misplaced founding record")
        require((issuer, index, previous) in positions, f"record {number} continues no chain")
        verify(issuer, b"weft roster 1" + (bytes(16) if kind == FOUNDING else cluster_id), record)
        positions.add((issuer, index + 1, sha256(record)))
        if kind not in (FOUNDING, ADMISSION):
            continue
        node_id, noise_key, rights = reader.take(32), reader.take(32), reader.be(2)
        name = reader.take(reader.be(1)).decode()
        if kind == FOUNDING:
            require(node_id == issuer, "the founding record admits another node")
            reader.take(16)
        else:
            lacking = (rights | RIGHT_TO_INVITE) & ~members[issuer].rights
            require(not lacking, f"the admission of {name} exceeds its issuer's rights")
            positions.add((node_id, 0, sha256(record)))
        reader.end()
        members[node_id] = Member(noise_key, rights, name, record)
    return members
