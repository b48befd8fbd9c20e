"""Tests that the files in a chat's message are measured before they are decoded, and decoded in bounded memory."""

import base64
import tracemalloc
from collections.abc import Callable, Iterator
from urllib.parse import quote_from_bytes, unquote_to_bytes

import pytest

from taskquorum import AsyncClient, ProblemError
from taskquorum.integrations.ai_sdk import submit_chat
from taskquorum.integrations.chat import files


@pytest.fixture
def peak_bytes() -> Iterator[Callable[[], int]]:
    tracemalloc.start()
    yield lambda: tracemalloc.get_traced_memory()[1]
    tracemalloc.stop()


async def test_files_over_the_limit_are_refused_without_being_decoded(peak_bytes):
    part = {"type": "file", "url": "data:text/plain," + "%41" * 600_000}
    body = {"messages": [{"id": "1", "role": "user", "parts": [part] * 50}]}
    async with AsyncClient("http://127.0.0.1:1") as client:
        with pytest.raises(ProblemError, match="30000000 bytes of files") as refused:
            await submit_chat(client, "chat", body, session="ann/1")
    assert refused.value.status == 413
    assert peak_bytes() < 15 << 20


@pytest.mark.parametrize(
    ("encoding", "charset"), [("cp1252", "utf-8"), ("cp1252", "us-ascii"), ("utf-32", "utf-32"), ("utf-8", "zlib")]
)
async def test_a_new_text_file_that_cannot_be_read_is_refused(encoding, charset):
    url = files.url_of_content("Müller".encode(encoding), f"text/csv;charset={charset}")
    body = {"message": {"id": "1", "role": "user", "parts": [{"type": "file", "mediaType": "text/csv", "url": url}]}}
    async with AsyncClient("http://127.0.0.1:1") as client:
        with pytest.raises(ProblemError, match="save the file as UTF-8"):
            await submit_chat(client, "chat", body, session="ann/1")


def test_escapes_are_decoded_in_little_memory(peak_bytes):
    assert files.content_of_url("data:," + "%41" * 300_000) == b"A" * 300_000
    assert peak_bytes() < 15 << 20


@pytest.mark.parametrize("piece_characters", range(3, 12))
def test_the_content_does_not_depend_on_where_pieces_end(monkeypatch, piece_characters):
    monkeypatch.setattr(files, "_PIECE_CHARACTERS", piece_characters)
    text = "a%41%%42é%4%zz%%%%E4%B8%ADbc%2541%e4=41=\n%= \t\r\n_\0%" * 7
    assert files.content_of_url(f"data:,{text}") == unquote_to_bytes(text)
    assert files.least_size_of_url(f"data:,{text}") <= len(unquote_to_bytes(text))


@pytest.mark.parametrize("size", range(5))
def test_a_correctly_encoded_file_is_measured_exactly(size):
    content = b"%a\xff="[:size]
    assert files.least_size_of_url(f"data:a/b;base64,{base64.b64encode(content).decode()}") == size
    assert files.least_size_of_url(f"data:a/b,{quote_from_bytes(content)}") == size
