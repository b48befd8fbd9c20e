"""Tests that the shortcuts for long inputs give the same digests as the plain way."""

import random
from hashlib import sha256

from taskquorum.agent.step_inputs import fingerprint, prefix_hash


def test_texts_that_grow_shrink_and_change_get_their_plain_digests(monkeypatch):
    monkeypatch.setattr(prefix_hash, "BLOCK_BYTES", 4)
    monkeypatch.setattr(prefix_hash, "KEPT_BYTES_MAX", 64)
    chance, hashes, texts = random.Random(1), prefix_hash.PrefixHash(sha256), [bytearray() for _ in range(6)]
    for _ in range(3_000):
        text = chance.choice(texts)
        start = chance.choice([len(text), chance.randint(0, len(text))])
        text[start : start + chance.choice([0, 1, 99])] = chance.randbytes(chance.choice([0, 1, 20]))
        assert hashes.hexdigest(bytes(text)) == sha256(text).hexdigest()


def test_a_growing_text_is_hashed_about_once():
    class Counting:
        def copy(self):
            return self

        def update(self, text):
            sizes.append(len(text))

        def hexdigest(self):
            return ""

    sizes, hashes = [], prefix_hash.PrefixHash(lambda _: Counting())
    for turn in range(1, 41):
        hashes.hexdigest(b"[%b]" % (b"x" * 50_000 * turn))
    assert 2_000_000 < sum(sizes) < 3_000_000


def test_volatile_values_are_removed_as_by_the_whole_pattern():
    parts = [
        "0192f3a4-b5c6-7d8e-9fa0-b1c2d3e4f506",
        "2026-01-02",
        "03:04:05",
        "1700000000",
        "1.234567",
        "abcdef01",
        *"T :.-_x1\n",
    ]
    chance = random.Random(1)
    for _ in range(20_000):
        text = "".join(chance.choices(parts, k=8)).encode()
        assert fingerprint.without_volatile(text) == fingerprint._VOLATILE.sub(b"", text), text
