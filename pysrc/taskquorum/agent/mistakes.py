"""Recognizes common mistakes in agent programs, and explains how to correct them.

A mistake that does not always break the program is logged as a warning. A mistake for which Python raises its own error gets
advice appended to that error's message, so correct programs do not pay for the check.
"""

from __future__ import annotations

import functools
import inspect
import logging
import re
import sys
import traceback
from collections.abc import Callable
from typing import Any, Final

log = logging.getLogger("taskquorum.agent")

_CONTEXT_NAMES: Final = ("ctx", "context")
_CHECKPOINT_CALL: Final = re.compile(r"\b(ctx|context)\.checkpoint\(")
_DATA_ADVICE: Final = "The task's data is the function's second argument: def task(ctx, data)"
_CHILD_ADVICE: Final = "Use ctx.call(Task('type', data)) to run a child task"
_RETRY_ADVICE: Final = "Set a task's attempts with @agent.task(retry=3), and those of a step with ctx.step(..., retry=3)"
_SLOTS_ADVICE: Final = "Use Agent(slots=4) to run several tasks at the same time"
_ADDRESS_ADVICE: Final = "Pass the address as the first argument: Agent('http://127.0.0.1:8080')"
_CONTEXT_ATTRIBUTES: Final = {
    "data": _DATA_ADVICE,
    "task_data": _DATA_ADVICE,
    "get": _DATA_ADVICE,
    "run": "Use ctx.step('name', function, *arguments) to run a step",
    "submit": _CHILD_ADVICE,
    "spawn": _CHILD_ADVICE,
    "id": "Use ctx.task_id",
    "logger": "Use ctx.log('text') to write to the task's log",
}
"""Advice for the attributes that users of other systems expect on `ctx`."""
_AGENT_ATTRIBUTES: Final = {
    "step": "Use ctx.step inside a task function, or the decorator @taskquorum.step",
    "submit": "An agent only runs tasks. Submit them with Client().submit(Task('type', data))",
    "start": "Use agent.run(), or `await agent.serve()` in async code",
}
"""Advice for the attributes that users of other systems expect on an agent."""
_OPTIONS: Final = {
    "name": "The first argument of @agent.task names the task type, and Agent(id=...) names the agent",
    "retries": _RETRY_ADVICE,
    "max_retries": _RETRY_ADVICE,
    "retry": _RETRY_ADVICE,
    "timeout": "Set a task's timeout with @agent.task(timeout=seconds), and that of a step with ctx.step(..., timeout=seconds)",
    "concurrency": _SLOTS_ADVICE,
    "workers": _SLOTS_ADVICE,
    "server": _ADDRESS_ADVICE,
    "url": _ADDRESS_ADVICE,
}
"""Advice for the keyword arguments that users of other systems pass to `Agent` and `Agent.task`."""
_PYTHON_ERRORS: Final = {
    r"Context\.(step|effect)\(\) missing": "Pass a name and then the function: ctx.step('name', function, *arguments). "
    "To make a function a step with a decorator, use @taskquorum.step",
    r"Context\.(step|effect)\(\) got multiple values": "Pass the function's own `name` or `function` argument in a dictionary, "
    "as in kwargs={'name': value}",
    r"Context\.call\(\) takes": "Put the type and the data in a Task: ctx.call(Task('type', data))",
    r"Context\.(add_cost|spend)\(\) takes": "Pass each amount as a keyword argument, such as tokens=100",
    r"property 'checkpoint' of 'Context' object has no setter": "Use ctx.save_checkpoint(value)",
    r"'Context' object is not subscriptable": _DATA_ADVICE,
    r"(object NoneType can't be used in 'await'|'NoneType' object can't be awaited)": "Remove `await` from calls that are "
    "not async, such as ctx.log, ctx.emit, ctx.progress, ctx.add_cost and time.sleep",
    r"'(contextlib\.)?_AsyncGeneratorContextManager' object does not support": "Use `async with`, as in "
    "`async with ctx.timeout(seconds):`",
    r"'(contextlib\.)?_GeneratorContextManager' object does not support": "Use `with` without `async`, as in "
    "`with ctx.scope(name):`",
    r"'function' object has no attribute '(delay|apply_async)'": _CHILD_ADVICE,
    r"asyncio\.run\(\) cannot be called": "An async task function already runs on an event loop, so use `await` instead",
}
"""Advice to append to Python's own error messages. Each key is a regular expression that matches the start of a message."""


@functools.lru_cache(maxsize=1_024)
def warn_once(message: str) -> None:
    """Logs a warning, unless this process has recently logged the same one."""
    log.warning("%s", message)


def explains_unknown_options[**P, T](method: Callable[P, T]) -> Callable[P, T]:
    """Decorator that adds advice to the TypeError for a keyword argument that the method does not have."""
    parameters = inspect.signature(method).parameters
    known = [name for name in parameters if name != "self"]

    @functools.wraps(method)
    def checked(*arguments: P.args, **options: P.kwargs) -> T:
        if unknown := next((name for name in options if name not in parameters), None):
            advice = _OPTIONS.get(unknown, f"Use one of: {', '.join(known)}")
            raise TypeError(f"{method.__qualname__}() got an unexpected keyword argument {unknown!r}. {advice}.")
        return method(*arguments, **options)

    return checked


def function_mistake(function: Callable[..., Any]) -> str:
    """Returns advice if the function is not suitable as a task function, or an empty string."""
    function = getattr(function, "untyped_function", function)
    name = getattr(function, "__name__", "task")
    try:
        # Check the decorated function's signature, not the original's, because a decorator may supply some arguments itself.
        signature = inspect.signature(function, follow_wrapped=False)
    except Exception:  # noqa: BLE001 — built-in functions have no signature, and annotations may not be resolvable yet.
        return ""
    names = list(signature.parameters)
    declared = f"{name}({', '.join(names)})"
    try:
        signature.bind(None, None)
    except TypeError:
        if names[:1] == ["self"]:
            return f"The task function {declared} is an unbound method. Register it with agent.add({name!r}, instance.{name})"
        return f"A task function takes the context and the task's data. Change {declared} to {name}(ctx, data)"
    if len(names) > 1 and names[1] in _CONTEXT_NAMES and names[0] not in _CONTEXT_NAMES:
        return f"A task function receives the context first. Change {declared} to {name}({names[1]}, {names[0]})"
    return ""


def warn_about_function(task_type: str, function: Callable[..., Any]) -> None:
    """Logs a warning if tasks are likely to fail with this function. The agent's other task types are not affected."""
    advice = function_mistake(function)
    if not advice and (inspect.isgeneratorfunction(function) or inspect.isasyncgenfunction(function)):
        advice = "A task function should not be a generator. Return the result, and stream text with ctx.emit instead of `yield`"
    if advice:
        log.warning("tasks of the type %r will probably fail. %s.", task_type, advice)


def add_advice(error: BaseException, function: Callable[..., Any], context: object) -> None:
    """Appends advice to the message of a built-in error that a task function has raised, if its cause is a known mistake."""
    if type(error) not in (TypeError, AttributeError, RuntimeError) or len(error.args) != 1 or type(error.args[0]) is not str:
        return
    message: str = error.args[0]
    advice = "" if isinstance(error, RuntimeError) else function_mistake(function)
    if not advice and isinstance(error, AttributeError) and error.obj is context:
        advice = _CONTEXT_ATTRIBUTES.get(error.name or "", "")
    if not advice and message.endswith("object is not callable") and _CHECKPOINT_CALL.search(_failed_line(error)):
        advice = "ctx.checkpoint is the saved value. Use ctx.save_checkpoint(value) to save a new one"
    advice = advice or next((text for pattern, text in _PYTHON_ERRORS.items() if re.match(pattern, message)), "")
    if advice and advice not in message:
        error.args = (f"{message}. {advice}.",)


def _failed_line(error: BaseException) -> str:
    """Returns the line of source code that raised the error, or an empty string if it is not available."""
    return "".join(frame.line or "" for frame in traceback.extract_tb(error.__traceback__, limit=-1))


def missing_agent_attribute(agent: object, name: str) -> str:
    """Returns the error message for an attribute that an agent does not have."""
    message = f"{type(agent).__name__!r} object has no attribute {name!r}"
    return f"{message}. {_AGENT_ATTRIBUTES[name]}." if name in _AGENT_ATTRIBUTES else message


def warn_if_importing() -> bool:
    """Logs a warning and returns True if `agent.run()` was reached by importing a module rather than by running a script."""
    frames = [frame for frame, _ in traceback.walk_stack(sys._getframe())]
    if any(frame.f_code.co_filename == "<frozen importlib._bootstrap>" for frame in frames):
        module = next((frame.f_globals.get("__name__") for frame in frames if frame.f_code.co_name == "<module>"), None)
        log.warning(
            "agent.run() was called while the module %r was being imported. The import will not finish, so options of "
            '`taskquorum agent` such as --slots are ignored. Move the call under `if __name__ == "__main__":`.',
            module,
        )
        return True
    return False


def warn_about_blocking(task_type: str) -> None:
    """Logs, once for each task type, that an async function has kept the event loop busy for a long time."""
    warn_once(
        f"the async task {task_type!r} blocked the agent's event loop for over a second, which stalls the agent's other tasks. "
        "Replace time.sleep with `await ctx.sleep(...)`, and move other blocking calls into `await ctx.step('name', function)` "
        "or `await asyncio.to_thread(function)`. Alternatively, define the task with `def` so that it runs in a thread."
    )
