"""Tests that pickles from release 0.6.0 still load, although names have moved and classes have gained fields."""

import base64
import copy
import pickle
import zlib

import pytest

import taskquorum
from taskquorum import Dag, Retry, Task
from taskquorum.testing import TaskHistory

PICKLED_BY_0_6_0 = """
eNpNU01vEzEQDTSfTVElpPaEOHFoDgS4IiQ4FLVSYAUV18ry7k6ybr321h4rCVIlemgFkm81P45/wU9g7E1p97Jjz4zfzHszP7q//2x10uf3kdvzC6eNq6eFFKBwGm+C
3zrki3AbJlchuwwHvhdvbTgNVcd3v8WIe98o+hiuGwi+Z6CR6+C7JUceLslAWGHwj49FsH6n4A3PhRQowCav4jVlDVLWy9cUJ8qQ+WFjhDYC1xFu9xDm3En8cnd3G2ad
63AS/MiA1c4U7Vs7fEHlM8lzkO1FCQ2oElQR0U6D39OK/b9bszkX0hmIeLpBoRWX4ZffVhpZDnPdekrgpRQq2RcOHLDaEr7vG6c25hA1crk5EAFoiIBnD4hNhU0tQmOn
G3fvJP0TiafhYNY9ev+3laSa+F22afkzX4na1RR29CFr3dfhKvhh7oREoSxx8HFVQKqeoq5DlkHut0UJdaORUKmhcWOAjihyCXQcWfEdWCXIR+WOYdVAgVDe9VJoZV1N
fE2iCrp0RbL7uSsXgMTCk0JbZGBR1Bwh8tynNqlbihpTduGMifRGz7ahECZFLTCpveBqEQ0iiZfp2SUpmgB2KXUuRYGs0fRbE9JIwUKjuEOhdriKFfTvJe7RcJk0Z08r
LUu2rIQEtuQ0YIT00w9rvmKxYEobWLA28uR7XKlXb4i7ZQWK5c5GQZK4wd2EnPvumRaKUnqFdhGy2p91qk+XoZpl1YusepdVbyfV1ywG++cPN0jXtVZpg4hhizpKPY7r
crw5JcHj0nTTmpFV7flHVEvfIkcXBaVHGgkkSXB+cEbzHecy9kpM1XGOre8L1ThsN+gc1i0VudR5tFx+E6b/AI8ejWM=
"""


@pytest.mark.parametrize("name", ["current", "current_or_none", "step"])
def test_a_pickled_function_loads(name):
    assert pickle.loads(f"ctaskquorum.agent.steps.decorator\n{name}\n.".encode()) is getattr(taskquorum, name)


def test_a_pickled_retry_loads():
    retry = taskquorum.Retry(4)
    old = pickle.dumps(retry, protocol=2).replace(b"agent.retry", b"agent.steps.retry")
    assert b"agent.steps.retry" in old
    assert pickle.loads(old) == retry


def test_pickled_tasks_and_histories_get_the_defaults_of_newer_fields():
    dag, history = pickle.loads(zlib.decompress(base64.b64decode(PICKLED_BY_0_6_0)))
    expected = Dag()
    expected.add(Task("reply", {"text": "Hi"}, session="ann/1", retry=Retry(4)))
    assert dag == expected
    assert dag.to_wire() == expected.to_wire()
    assert history.to_json() == TaskHistory({"id": "1", "status": "completed"}, {"items": []}).to_json()


def test_a_copy_keeps_newer_fields_and_the_attributes_of_a_subclass():
    class Tagged(Task):
        pass

    task = Tagged("reply", session_title="Refund")
    task.tag = "urgent"
    copied = copy.deepcopy(task)
    assert (copied.session_title, copied.tag) == ("Refund", "urgent")
