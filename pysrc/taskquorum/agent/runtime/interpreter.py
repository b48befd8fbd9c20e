"""Reads the state of coroutines and functions that CPython and asyncio do not offer through a public interface.

These details change between Python versions, and a probe that no longer works finds nothing instead of failing. `broken_probes`
therefore tries each probe on a small known example.
"""

from __future__ import annotations

import asyncio
import contextlib
import dis
import enum
import functools
import gc
import inspect
import itertools
import sys
import threading
import types

# These names are bound at import, because a user's test may replace `asyncio.sleep` while the probes are being checked.
from asyncio import as_completed, gather, sleep, timeout, wait
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from typing import Any, Final

_WAITS_FOR_BRANCHES: Final = frozenset(
    {"TaskGroup.__aexit__", "TaskGroup._aexit", "_cancel_and_wait", "Semaphore.acquire", "Lock.acquire", "_wait", "wait_for"}
)
_WAITS_FOR_ANYTHING: Final = frozenset({"Event.wait", "Queue.get", "Queue.put", "Queue.join", "Condition.wait"})
_ACQUIRING: Final = (asyncio.Semaphore.acquire.__code__, asyncio.Lock.acquire.__code__)
_WRAPPERS: Final = ("async_generator_asend", "async_generator_athrow", "coroutine_wrapper")
_METHOD_TYPES: Final = (types.MethodType, types.BuiltinMethodType, types.FunctionType, types.MethodDescriptorType)
_SEARCHED_MAX: Final = 500
_REFERENTS_MAX: Final = 50
_EXAMPLE_S: Final = 3_600.0
"""The duration of the examples' timers. The examples are cancelled long before it is over."""


class Awaited(enum.Enum):
    """The kind of asyncio function in which a coroutine is blocked."""

    BRANCHES = enum.auto()
    """It waits for other coroutines, as `asyncio.wait`, a task group and a semaphore do."""
    UNCLEAR = enum.auto()
    """It waits for an event, a queue or a bare future, which another coroutine or outside work may complete."""
    WORK = enum.auto()
    """It waits for a timer, a thread or a stream."""


def wait_of(coroutine: Any) -> Awaited:
    """Returns where a suspended coroutine is blocked."""
    names = [frame.f_code.co_qualname for frame in frames_of(coroutine) if frame.f_globals.get("__package__") == "asyncio"]
    if not names:
        return Awaited.UNCLEAR
    if "as_completed" in names[0] or "AsCompleted" in names[0] or names[-1] in _WAITS_FOR_BRANCHES:
        return Awaited.BRANCHES
    return Awaited.UNCLEAR if names[-1] in _WAITS_FOR_ANYTHING else Awaited.WORK


def is_in_block(coroutine: Any) -> bool:
    """Returns whether a suspended coroutine is inside a `with` block other than a task group or an asyncio timeout."""
    blocks = (block for link, _ in _chain(coroutine) for block in _open_blocks(link))
    return any(not isinstance(block, asyncio.TaskGroup | asyncio.Timeout) for block in blocks)


def awaited_semaphore(coroutine: Any) -> Any:
    """Returns the asyncio semaphore or lock that a suspended coroutine is waiting for, or None."""
    frames = frames_of(coroutine)
    return frames[-1].f_locals.get("self") if frames and frames[-1].f_code in _ACQUIRING else None


def held_semaphores(coroutine: Any) -> set[Any]:
    """Returns the asyncio semaphores and locks whose `async with` blocks a suspended coroutine has entered."""
    blocks = (block for link, _ in _chain(coroutine) for block in _open_blocks(link))
    return {block for block in blocks if isinstance(block, asyncio.Semaphore | asyncio.Lock)} - {awaited_semaphore(coroutine)}


def refers_to(coroutine: Any, target: object, is_excluded: Callable[[Any], object]) -> bool:
    """Returns whether a short search from a suspended coroutine's variables and `with` blocks finds an object."""
    found = [link for link, frame in _chain(coroutine) if frame.f_globals.get("__package__") != "asyncio"]
    seen = set()
    for one in itertools.islice(found, _SEARCHED_MAX):
        if id(one) in seen or is_excluded(one):
            continue
        if one is target:
            return True
        seen.add(id(one))
        is_runtime = str(type(one).__module__).startswith(("taskquorum.", "asyncio.", "_asyncio", "uvloop"))
        if not is_runtime and not issubclass(type(one), type | types.ModuleType | types.FunctionType | types.FrameType):
            found += filter(gc.is_tracked, gc.get_referents(one)[:_REFERENTS_MAX])
    return False


def is_at_first_call(frame: types.FrameType) -> bool:
    """Returns whether the frame is at the first call of its function, and a coroutine awaits that call at once."""
    if may_repeat_first_call(frame.f_code):
        return False
    calls = 0
    for one in dis.get_instructions(frame.f_code):
        if one.offset > frame.f_lasti:
            return one.opname == "GET_AWAITABLE" or not frame.f_code.co_flags & inspect.CO_COROUTINE
        calls += one.opname.startswith("CALL")
        if one.opname in ("GET_AWAITABLE", "STORE_SUBSCR", "STORE_ATTR") or calls > 1:
            return False
    return False


def may_repeat_first_call(code: types.CodeType) -> bool:
    """Returns whether later code can jump back to the function's first call, as in a loop."""
    instructions = list(dis.get_instructions(code))
    first = next((one.offset for one in instructions if one.opname.startswith("CALL")), 0)
    return any(one.jump_target is not None and one.jump_target <= first < one.offset for one in instructions)


def frames_of(coroutine: Any) -> list[types.FrameType]:
    """Returns the frames of a coroutine and of the coroutines that it awaits, outermost first."""
    return [frame for _, frame in _chain(coroutine)]


def is_awaited(task: asyncio.Task[Any]) -> bool:
    """Returns whether anything is waiting for the asyncio task to finish."""
    return not all(_is_bookkeeping(callback) for callback, _ in getattr(task, "_callbacks", None) or ())


def is_gather(future: Any) -> bool:
    """Returns whether the future was made by `asyncio.gather`."""
    return type(future).__name__ == "_GatheringFuture"


def discards_result(frame: types.FrameType) -> bool:
    """Returns whether the call that the frame is executing is a bare statement, whose result is neither awaited nor used."""
    code = frame.f_code.co_code
    at = frame.f_lasti + 2
    while at < len(code) and dis.opname[code[at]] == "CACHE":
        at += 2
    return at < len(code) and dis.opname[code[at]] == "POP_TOP"


@functools.lru_cache(maxsize=1_024)
def assigned_cells(code: types.CodeType) -> frozenset[str]:
    """Returns the variables that a function assigns with `nonlocal`."""
    return frozenset(one.argval for one in dis.get_instructions(code) if one.opname in ("STORE_DEREF", "DELETE_DEREF"))


def _chain(at: Any) -> Iterator[tuple[Any, types.FrameType]]:
    """Yields each coroutine in a chain of awaits together with its frame, outermost first."""
    while at is not None:
        if type(at) is types.CoroutineType:
            frame = at.cr_frame
            inner = at.cr_await
        elif type(at) is types.AsyncGeneratorType:
            frame = at.ag_frame
            inner = at.ag_await
        else:
            # The wrapper objects used by `async for` and `await` have no attribute for the generator or coroutine that they wrap.
            wrapped = gc.get_referents(at) if type(at).__name__ in _WRAPPERS else ()
            at = next((one for one in wrapped if type(one) in (types.AsyncGeneratorType, types.CoroutineType)), None)
            continue
        if frame is not None:
            yield at, frame
        at = inner


def _open_blocks(coroutine: Any) -> Iterator[Any]:
    """Yields the context managers of the `with` blocks that one coroutine has entered and not yet left.

    They can only be found through the exit methods on the coroutine's stack, which holds either a bound method, or the plain
    function followed by its object.
    """
    stack: list[Any] = [*gc.get_referents(coroutine), None]
    for one, following in itertools.pairwise(stack):
        if type(one) not in _METHOD_TYPES or "exit__" not in getattr(one, "__name__", ""):
            continue
        if hasattr(one, "__self__"):
            yield one.__self__
        elif any(getattr(type(following), name, None) is one for name in ("__exit__", "__aexit__")):
            yield following


def _is_bookkeeping(callback: Any) -> bool:
    """Returns whether an asyncio task's done callback only keeps track of the task, as opposed to waiting for it.

    Examples are `set.discard` on a set of background tasks, and the callback of a task group that is not yet waiting for its
    tasks.
    """
    if isinstance(group := getattr(callback, "__self__", None), asyncio.TaskGroup):
        return not getattr(group, "_exiting", True)
    return getattr(callback, "__name__", "") in ("discard", "remove")


# ---- checking the probes ------------------------------------------------------------------------


@functools.cache
def broken_probes() -> tuple[str, ...]:
    """Returns what this module cannot see on the running interpreter, such as "asyncio.sleep". It is empty if all is well.

    The first call takes a few milliseconds. The examples run in a thread, because the caller's event loop is busy with this call.
    """
    broken: list[str] = []

    def check() -> None:
        with asyncio.Runner(debug=False, loop_factory=asyncio.SelectorEventLoop) as runner:
            for subject, example in _EXAMPLES.items():
                try:
                    is_seen = runner.run(example())
                except Exception:  # noqa: BLE001 — a probe that raises is broken too.
                    is_seen = False
                broken.extend(() if is_seen else (subject,))

    thread = threading.Thread(target=check, name="taskquorum-interpreter-check", daemon=True)
    thread.start()
    thread.join()
    return tuple(broken)


async def _blocked_in(awaitable: Callable[[], Awaitable[Any]], block: Any = None) -> Any:
    """Starts a coroutine that awaits `awaitable()`, inside `block` if there is one, and returns it once it is blocked.

    The coroutine awaits through an async generator, so that the probes have to follow the whole chain.
    """

    async def inner() -> AsyncIterator[None]:
        if block is None:
            await awaitable()
        elif isinstance(block, contextlib.AbstractAsyncContextManager):
            async with block:
                await awaitable()
        else:
            with block:
                await awaitable()
        yield

    async def outer() -> None:
        async for _ in inner():
            pass

    _examples_running.add(task := asyncio.Task(coroutine := outer()))
    task.add_done_callback(_examples_running.discard)
    await sleep(0)
    return coroutine


def _unfinished() -> asyncio.Future[None]:
    return asyncio.get_running_loop().create_future()


async def _sees_sleeps() -> bool:
    return wait_of(await _blocked_in(lambda: sleep(_EXAMPLE_S))) is Awaited.WORK


async def _sees_blocks() -> bool:
    blocks = [asyncio.Semaphore(), threading.Lock(), contextlib.ExitStack(), None, timeout(None), asyncio.TaskGroup()]
    return [is_in_block(await _blocked_in(_unfinished, block)) for block in blocks] == [True] * 3 + [False] * 3


async def _sees_waits_for_branches() -> bool:
    waits: list[Callable[[], Awaitable[Any]]] = [
        asyncio.Semaphore(0).acquire,
        lambda: wait([_unfinished()]),
        lambda: next(iter(as_completed([_unfinished()]))),
        asyncio.Event().wait,
        asyncio.Queue().get,
    ]
    seen = [wait_of(await _blocked_in(one)) for one in waits]
    return seen == [Awaited.BRANCHES] * 3 + [Awaited.UNCLEAR] * 2 and is_gather(gather(_unfinished()))


async def _sees_awaited_tasks() -> bool:
    members: list[asyncio.Task[None]] = []

    async def group(stays_in_body: bool) -> None:
        async with asyncio.TaskGroup() as tasks:
            members.append(tasks.create_task(sleep(_EXAMPLE_S)))
            if stays_in_body:
                await _unfinished()

    await _blocked_in(lambda: group(True))
    leaving = await _blocked_in(lambda: group(False))
    return [is_awaited(one) for one in members] == [False, True] and wait_of(leaving) is Awaited.BRANCHES


async def _sees_bytecode() -> bool:
    discarded: list[bool] = []
    calls = 0

    def note() -> None:
        nonlocal calls
        calls += 1
        frame = inspect.currentframe()
        discarded.append(frame is not None and frame.f_back is not None and discards_result(frame.f_back))

    note()
    str(note())  # type: ignore[func-returns-value]
    return discarded == [True, False] and assigned_cells(note.__code__) == {"calls"}


_examples_running: Final[set[asyncio.Task[None]]] = set()
"""The asyncio tasks that `broken_probes` has started. The event loop holds only weak references to them."""
_EXAMPLES: Final = {
    "asyncio.sleep": _sees_sleeps,
    "`with` blocks": _sees_blocks,
    "waits for other coroutines": _sees_waits_for_branches,
    "whether an asyncio task is awaited": _sees_awaited_tasks,
    "how a function uses its variables and results": _sees_bytecode,
}


def callers_collections() -> dict[str, Any]:
    """Returns the local lists, dictionaries and sets of the function that has called the caller."""
    return {name: one for name, one in sys._getframe(2).f_locals.items() if type(one) in (list, dict, set)}
