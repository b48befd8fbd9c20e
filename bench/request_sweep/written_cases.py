"""Cases that a schema cannot describe: shapes of graphs, templates, strategies, patterns and unusual JSON text."""

from collections.abc import Callable
from typing import Final

from bench.request_sweep.case import AGENT, FINISHED_TASK, RUNNING_TASK, Case, Error, joined
from taskquorum.common.protocol import BATCH_BODY_BYTES_MAX, BATCH_ITEMS_MAX, DAG_TASKS_MAX, PAYLOAD_BYTES_MAX

SUBMIT: Final = "/tasks/distributed?strict=false"
_ARRAY: Final = "/tasks/distributed"
_TASK: Final = b'{"task_type":"idle"}'
_LIMITS: Final = b'"limits":{"tasks":10000,"width":10000,"depth":10000}'
_ROOM: Final = int(0.97 * BATCH_BODY_BYTES_MAX)
_TEMPLATE_SUBMIT: Final = b'{"task_type":"idle","decompose":{"strategy":"template","args":{"template":"sweep",%b}}}' % _LIMITS
Build = Callable[[int, Error], bytes]


def _repeated(frame: bytes, item: bytes, wrong: bytes = b"false") -> Build:
    """Fills the `%b` of a frame with copies of an item, in which `#` stands for the position."""

    def build(count: int, error: Error) -> bytes:
        items = [item.replace(b"#", b"%d" % at) for at in range(count)] if b"#" in item else [item] * count
        return frame % joined(items, error, wrong)

    return build


def _graph(dependencies: Callable[[int, int], range | list[int]], frame: bytes = b'{"tasks":[%b]}') -> Build:
    """A graph in which `dependencies(position, count)` are the positions that a task waits for."""

    def build(count: int, error: Error) -> bytes:
        tasks = [
            b'{"task_type":"idle","name":"t%d","dependencies":[%b]}'
            % (at, b",".join(b'"t%d"' % other for other in dependencies(at, count)))
            for at in range(count)
        ]
        return frame % joined(tasks, error, b'{"task_type":"idle","dependencies":["nobody"]}')

    return build


def _chain(at: int, count: int) -> range:
    return range(max(0, at - 1), at)


def _strategy(name: bytes, args: bytes, more: bytes = b"") -> bytes:
    return b'{"task_type":"idle",%b"decompose":{"strategy":"%b","args":{%b,%b}}}' % (more, name, args, _LIMITS)


def _template(tasks: int, task: bytes = _TASK, parameters: bytes = b"{}") -> bytes:
    return b'{"parameters":%b,"graph":{"tasks":[%b]}}' % (parameters, b",".join([task] * tasks))


def _dataflow(count: int, error: Error) -> bytes:
    kinds = [b'{"task_type":"idle","consumes":["a%d"],"produces":["a%d"]}' % (at, at + 1) for at in range(count)]
    return _strategy(b"dataflow", b'"given":["a0"],"goal":["a%d"],"kinds":[%b]' % (count, joined(kinds, error)))


def _lines(count: int, error: Error) -> bytes:
    return joined([_TASK] * count, error).replace(b",", b"\n")


def _blank_lines(count: int, error: Error) -> bytes:
    return (b"x" if error == "start" else b"") + b"\n" * count + _TASK + (b"x" if error == "end" else b"")


def _filling(name: str, frame: bytes, item: bytes, wrong: bytes = b"1e999", refusal: str = "payload_too_large") -> Case:
    """Returns a case whose submit repeats one short item until the body reaches its size limit."""
    size = len(item.replace(b"#", b"123456")) + 1
    return Case(name, "POST", SUBMIT, _repeated(frame, item, wrong), _ROOM // size, refusal=refusal)


def cases() -> list[Case]:
    """Returns all hand-written cases. In each of them, ten times `largest` items is far beyond a limit."""
    return [*_graphs(), *_generated(), *_texts()]


def _graphs() -> list[Case]:
    expand = b'{"agent_id":"%b","epoch":1,"tasks":[%%b]}' % AGENT.encode()
    dag, most = b'{"tasks":[%b]}', DAG_TASKS_MAX
    labels = b'{"labels":{%b},"tasks":[%%b]}' % b",".join(b'"l%d":"%b"' % (at, b"v" * 250) for at in range(3))
    patterns = b'{"task_type":"idle","writes":["doc:#:*"],"reads":["doc:*"]}'
    shapes: list[tuple[str, Build, str]] = [
        ("chain", _graph(_chain), ""),
        ("100,000 edges", _graph(lambda at, count: range(max(0, at - 10), at)), ""),
        ("one task waits for all", _graph(lambda at, count: range(at if at == count - 1 else 0)), ""),
        ("cycle at the head", _graph(lambda at, count: [at - 1 if at else 1]), "cycle"),
        ("cycle at the tail", _graph(lambda at, count: [at + 1 if at + 1 < count else at - 1]), "cycle"),
        ("one long cycle", _graph(lambda at, count: [(at + 1) % count]), "cycle"),
        ("many cycles", _graph(lambda at, count: [min(at ^ 1, count - 1), max(0, at - 2)]), "cycle"),
        ("unknown names", _graph(lambda at, count: range(count, count + 80)), "unknown_dependency"),
        ("different types", _repeated(dag, b'{"task_type":"idle-#"}'), ""),
        ("deadlines", _repeated(dag, b'{"task_type":"idle","deadline":"2999-01-01T00:00:00Z"}'), ""),
        ("nulls and 5.0", _repeated(dag, b'{"task_type":"idle","priority":5.0,"deadline":null,"name":null}'), ""),
        ("NUL in data", _repeated(dag, b'{"task_type":"idle","task_data":"\\u0000"}', b'{"task_type":"\\u0000"}'), ""),
        ("inherited labels", _repeated(labels, _TASK), ""),
        ("patterns", _repeated(dag, patterns), ""),
    ]
    outside = b'{"task_type":"idle","dependencies":[%b]}' % b",".join(
        b'"00000000-0000-4000-8000-%012d"' % at for at in range(1, 11)
    )
    return [
        *(Case(f"graph: {name}", "POST", SUBMIT, build, most, refusal=refusal) for name, build, refusal in shapes),
        Case("graph: unknown ids", "POST", SUBMIT, _repeated(dag, outside), most, refusal="unknown_dependency"),
        Case("graph: dry run", "POST", f"{SUBMIT}&dry_run=true", _graph(lambda at, _: range(max(0, at - 10), at)), most),
        Case("expand: chain", "POST", f"/tasks/{RUNNING_TASK}/expand", _graph(_chain, expand), most),
        Case("array: graphs", "POST", _ARRAY, _repeated(b"[%b]", dag % b",".join([_TASK] * 30)), BATCH_ITEMS_MAX, items_in_ci=30),
        Case("array: tenants", "POST", _ARRAY, _repeated(b"[%b]", b'{"task_type":"idle","tenant":"t#"}'), BATCH_ITEMS_MAX),
        Case("array: lines", "POST", _ARRAY, _lines, BATCH_ITEMS_MAX, content_type="application/x-ndjson"),
    ]


def _generated() -> list[Case]:
    most = DAG_TASKS_MAX
    place = b'{"task_type":"idle","task_data":{"$param":"p"}}'
    argument = _repeated(_strategy(b"template", b'"template":"sweep","args":{"p":[%b]}'), b"0", b"1e999")
    parts = b'"map":{"task_type":"idle","expected_ms":60000},"reduce":%b,"items":[%%b]' % _TASK
    waiting = _strategy(b"template", b'"template":"sweep"', b'"dependencies":["%b",%%b],' % FINISHED_TASK.encode())
    unknown_id = b'"00000000-0000-4000-8000-#"'

    def ids(count: int, error: Error) -> bytes:
        return waiting % joined([unknown_id.replace(b"#", b"%012d" % at) for at in range(count)], error)

    def once(count: int, error: Error) -> bytes:
        return _TEMPLATE_SUBMIT.replace(
            b'"template":"sweep"', b'"template":"sweep","args":{"p":1}' if error else b'"template":"sweep"'
        )

    array = _repeated(b"[%b]", _TEMPLATE_SUBMIT.replace(b'"idle"', b'"generated"'))
    transaction = _repeated(b'{"then":[%b]}', b'{"submit":%b}' % _TEMPLATE_SUBMIT)
    schedule = b'{"every_ms":86400000000,"task":{"tasks":[%b]}}'
    places = b'{"parameters":{"p":{"default":[0,0]}},"graph":{"tasks":[{"task_type":"idle","task_data":[%b]}]}}'
    placeholders = _repeated(places, b'{"$param":"p"}', b'{"$param":"q"}')
    served = b'{"task_type":"served"}'
    return [
        Case("template: put", "PUT", "/templates/sweep", _graph(_chain, b'{"graph":{"tasks":[%b]}}'), most),
        Case("template: placeholders", "PUT", "/templates/sweep", placeholders, 65_000),
        Case("template: tasks", "POST", SUBMIT, once, most, template=_template),
        Case("template: argument", "POST", SUBMIT, argument, 4_000, template=lambda _: _template(1_000, place, b'{"p":{}}')),
        Case(
            "template: dependencies",
            "POST",
            SUBMIT,
            ids,
            most - 1,
            template=lambda _: _template(1_000),
            refusal="too_many_dependencies",
        ),
        Case("template: array", "POST", _ARRAY, array, BATCH_ITEMS_MAX, items_in_ci=30, template=lambda _: _template(30, served)),
        Case(
            "template: transaction", "POST", "/txn", transaction, 128, items_in_ci=2, template=lambda _: _template(1_000, served)
        ),
        Case("schedule: graph", "PUT", "/schedules/sweep", _repeated(schedule, _TASK), most),
        Case("dataflow: chain", "POST", SUBMIT, _dataflow, most),
        Case("map_reduce: items", "POST", SUBMIT, _repeated(_strategy(b"map_reduce", parts), b"0", b"1e999"), 100_000),
    ]


def _texts() -> list[Case]:
    data = b'{"tasks":[{"task_type":"idle","task_data":[%b]}]}'
    ask = b'{"agent_id":"%b","epoch":1,"prompt":"?","schema":%%b}' % AGENT.encode()
    suspend = f"/tasks/{RUNNING_TASK}/suspend"
    return [
        _filling("text: numbers at the limit", data, b"1e308"),
        _filling("text: long integers", data, b"18446744073709551615"),
        _filling("text: escapes", data, b'"\\ud83d\\ude00\\u0000"', b'"\\ud83d"'),
        _filling("text: deep nesting", data, b"[" * 50 + b"]" * 50, b"[" * 70 + b"]" * 70),
        _filling("text: blob member", data, b'{"$blob":"$"}'),
        _filling("text: unknown members", b'{"task_type":"idle",%b}', b'"m#":0', b"?", "unknown_field"),
        _filling("text: repeated members", b'{"task_type":"idle",%b}', b'"labels":{}', b"?", "body_too_large"),
        Case("text: blank lines", "POST", SUBMIT, _blank_lines, _ROOM, refusal="body_too_large"),
        Case("text: blank NDJSON lines", "POST", _ARRAY, _blank_lines, _ROOM, content_type="application/x-ndjson"),
        Case("text: key", "PUT", "/state/sweep", _repeated(b'{"value":[%b]}', b"{}", b"1e999"), PAYLOAD_BYTES_MAX // 3 - 9),
        Case("question: properties", "POST", suspend, _repeated(ask % b'{"properties":{%b}}', b'"#":{"enum":[#]}'), 3_000),
        Case("question: required", "POST", suspend, _repeated(ask % b'{"type":"object","required":[%b]}', b'"#"'), 9_000),
    ]
