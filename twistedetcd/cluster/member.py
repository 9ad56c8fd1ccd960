"""The member record, and the computation of member and cluster IDs."""

import hashlib
import json
from collections.abc import Sequence
from typing import NamedTuple


class Member(NamedTuple):
    """
    A cluster member's ID, URLs and attributes.

    An initial member has its ``name`` from bootstrap.  A member added later has none until it starts and
    publishes its attributes through Raft.  In both cases ``client_urls`` is empty until then.
    """

    id: int
    peer_urls: tuple[str, ...]
    is_learner: bool = False
    name: str = ""
    client_urls: tuple[str, ...] = ()

    @property
    def is_started(self) -> bool:
        """Whether the member counts as started, which means that it has a name."""
        return bool(self.name)

    def to_json(self) -> bytes:
        """Encode the member as etcd's JSON, used in the backend and as a ``ConfChange`` context."""
        return json.dumps(self._to_json_fields(), separators=(",", ":")).encode()

    def to_conf_change_context(self, is_promote: bool = False) -> bytes:
        """Encode the member as the context of a runtime ``ConfChange``, including the promotion flag."""
        fields = self._to_json_fields() | {"isPromote": is_promote}
        return json.dumps(fields, separators=(",", ":")).encode()

    def _to_json_fields(self) -> dict[str, object]:
        fields: dict[str, object] = {"id": self.id, "peerURLs": list(self.peer_urls)}
        if self.is_learner:
            fields["isLearner"] = True
        if self.name:
            fields["name"] = self.name
        if self.client_urls:
            fields["clientURLs"] = list(self.client_urls)
        return fields

    @classmethod
    def from_json(cls, data: bytes) -> Member:
        """
        Decode a member from the JSON written by `to_json` or `to_conf_change_context`.

        Raises:
            ValueError: The data is not a valid member record.
        """
        return cls.from_json_fields(json.loads(data))

    @classmethod
    def from_json_fields(cls, fields: object) -> Member:
        """
        Build a member from a parsed JSON object.

        Raises:
            ValueError: The object is not a valid member record.
        """
        if not isinstance(fields, dict) or not fields.keys() >= {"id", "peerURLs"}:
            raise ValueError(f"malformed cluster member record: {fields!r}")
        number, peer_urls, client_urls = (
            fields["id"],
            fields["peerURLs"] or [],
            fields.get("clientURLs") or [],
        )
        if not (isinstance(number, int) and isinstance(peer_urls, list) and isinstance(client_urls, list)):
            raise ValueError(f"malformed cluster member record: {fields!r}")
        if not 0 <= number < 2**64:
            raise ValueError(f"member ID is out of range: {number}")
        learner, name = bool(fields.get("isLearner")), str(fields.get("name") or "")
        return cls(number, tuple(map(str, peer_urls)), learner, name, tuple(map(str, client_urls)))


def member_id(peer_urls: Sequence[str], token: str, nonce: int | None = None) -> int:
    """Compute a member ID from the peer URLs, the cluster token and, for a member added later, a nonce."""
    text = "".join(sorted(peer_urls)) + token + ("" if nonce is None else str(nonce))
    return int.from_bytes(hashlib.sha1(text.encode()).digest()[:8], "big")


def cluster_id(member_ids: Sequence[int]) -> int:
    """Compute the cluster ID from the IDs of the initial members."""
    digest = hashlib.sha1(b"".join(number.to_bytes(8, "big") for number in sorted(member_ids)))
    return int.from_bytes(digest.digest()[:8], "big")
