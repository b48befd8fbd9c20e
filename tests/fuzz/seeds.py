"""The seeds of the Rust targets, most of which are the golden files of `codec`."""

import json
from pathlib import Path

HERE = Path(__file__).resolve().parent
GOLDEN = HERE.parents[1] / "rust" / "codec" / "testdata"
HEADER_BYTES = 12
_MANIFEST = {
    **dict.fromkeys(("cluster_id", "node_id", "release", "state_hash"), "a"),
    **dict.fromkeys(("machine_version", "revision", "index", "term", "cluster_us", "wall_us"), 1),
    "bytes": 13,
    "files": [{"name": "CURRENT", "bytes": 9, "crc32c": 0xE3069283}],  # The CRC32C of "123456789".
    "blobs": [{"tenant": "a", "sha256": "0" * 64, "create_revision": 1, "bytes": 4}],
}


def varint(number: int) -> bytes:
    """Encodes a number as a Protobuf varint."""
    out = bytearray()
    while number >= 0x80:
        out.append(number & 0x7F | 0x80)
        number >>= 7
    out.append(number)
    return bytes(out)


def rust_seeds(target: str) -> list[bytes]:
    """Returns the seeds of a Rust target, in the form that it reads."""
    commands = [varint(len(payload)) + payload for payload in _payloads("command_")]
    return {
        "frames": [golden.read_bytes() for golden in sorted(GOLDEN.glob("*.bin"))],
        "stream": _payloads("peer_"),
        "handshake": _payloads("peer_hello"),
        "log_record": _payloads("log_record"),
        "commands": [*commands, b"".join(commands)],
        "snapshot_rows": _payloads("row_"),
        "backup": [json.dumps(_MANIFEST, separators=(",", ":")).encode() + b"\0" + b"123456789blob", b"TQBACKUP\1\0\0\0"],
    }[target]


def _payloads(prefix: str) -> list[bytes]:
    return [golden.read_bytes()[HEADER_BYTES:] for golden in sorted(GOLDEN.glob(f"{prefix}*.bin"))]
