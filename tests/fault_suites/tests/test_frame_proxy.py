"""Tests that the frame proxy splits streams into the original frames and applies each fault to whole frames."""

import random
import socket
import struct
import threading

import pytest

from tests.fault_suites.frame_proxy import NO_FAULTS, FaultInjector, FrameCutter, FrameFaults, FrameProxy


def frame(number: int, size: int = 20) -> bytes:
    """Builds a frame whose payload contains `number`."""
    payload = struct.pack("<I", number) * (size // 4)
    return struct.pack("<I", len(payload)) + bytes(8) + payload


def number(seen: bytes) -> int:
    return int(struct.unpack_from("<I", seen, 12)[0])


def test_a_stream_is_split_into_frames_for_any_chunk_sizes() -> None:
    frames = [frame(at, size) for at, size in enumerate([0, 4, 400, 0, 40_000, 8])]
    stream, choice = b"".join(frames), random.Random(1)
    for _ in range(50):
        cutter, got, at = FrameCutter(), [], 0
        while at < len(stream):
            step = choice.choice([1, 5, 13, 900, 50_000])
            got += cutter.feed(stream[at : at + step])
            at += step
        assert got == frames


def through(faults: FrameFaults, count: int = 1000) -> list[bytes]:
    injector = FaultInjector(7)
    passed = [out for at in range(count) for out in injector.pass_on(frame(at), faults)]
    return passed + injector.release()


def test_each_fault_has_its_effect() -> None:
    sent = [frame(at) for at in range(1000)]
    assert through(NO_FAULTS) == sent
    lost = through(FrameFaults(drop=0.1))
    assert 850 < len(lost) < 950 and [number(seen) for seen in lost] == sorted({number(seen) for seen in lost})
    doubled = through(FrameFaults(duplicate=0.1))
    assert 1050 < len(doubled) < 1150 and set(doubled) == set(sent)
    swapped = through(FrameFaults(reorder=0.2))
    assert sorted(swapped) == sorted(sent) and swapped != sent
    places = [number(seen) - at for at, seen in enumerate(swapped)]
    assert set(places) == {-1, 0, 1}, "only neighbours change places"
    damaged = through(FrameFaults(corrupt=0.1))
    assert 50 < sum(seen not in sent for seen in damaged) < 150 and len(damaged) == 1000


def test_the_hello_frame_is_never_dropped() -> None:
    assert through(FrameFaults(drop=1.0)) == [frame(0)]


@pytest.mark.parametrize("faults", [NO_FAULTS, FrameFaults(delay_ms=(0, 3), reorder=0.3, duplicate=0.3)])
def test_all_frames_pass_through_real_sockets(faults: FrameFaults) -> None:
    """All 50 frames arrive, including a last frame that was held back for reordering."""
    listener = socket.create_server(("127.0.0.1", 0))
    proxy = FrameProxy(3)
    proxy.faults = faults
    sender = socket.create_connection(("127.0.0.1", proxy.front(listener.getsockname()[1])), timeout=10)
    receiver, _ = listener.accept()
    receiver.settimeout(10)
    threading.Thread(target=lambda: [sender.sendall(frame(at)) for at in range(50)]).start()
    cutter, seen = FrameCutter(), set()
    while len(seen) < 50:
        seen |= {number(got) for got in cutter.feed(receiver.recv(1 << 16))}
    assert seen == set(range(50))
    for end in (sender, receiver, listener):
        end.close()
    proxy.close()
