"""The `taskquorum inbox`, `approve`, `deny`, `input` and `signal` commands, which list and resume waiting tasks."""

from __future__ import annotations

from collections.abc import Callable
from typing import Annotated

import typer

from taskquorum.cli.files import read_json
from taskquorum.cli.output import (
    SERVER,
    JsonOption,
    ServerOption,
    TenantOption,
    amounts_text,
    print_fields,
    print_json,
    print_rows,
)
from taskquorum.cli.tasks import TaskArgument, whole_id
from taskquorum.client.sync_client import Client
from taskquorum.errors import ConflictError, InvalidError

FileArgument = Annotated[str, typer.Argument(metavar="FILE|-", help="A JSON file with the value, or - for standard input.")]
ByOption = Annotated[str | None, typer.Option(metavar="NAME", help="Your name, which the run records with the answer.")]


def register(app: typer.Typer) -> None:
    """Adds the commands to the application."""
    for function in (inbox, approve, deny):
        app.command()(function)
    app.command(name="input")(give_input)
    app.command(name="signal")(send_signal)


def inbox(
    tenant: TenantOption = None,
    server: ServerOption = SERVER,
    json: JsonOption = False,
) -> None:
    """List the open questions and budget requests."""
    with Client(server) as client:
        page = client.inbox(tenant=tenant, limit=1000)
        questions = list(page["questions"])
        budgets = page["budget_requests"]
        while page["next_cursor"]:
            page = client.inbox(tenant=tenant, limit=1000, cursor=page["next_cursor"])
            questions += page["questions"]
            budgets += page["budget_requests"]
    if json:
        print_json({"questions": questions, "budget_requests": budgets})
        return
    rows = []
    for item in questions:
        asked = item["question"]
        prompt = f"{asked['prompt']} {asked['change']}" if "change" in asked else asked["prompt"]
        rows.append([item["task_id"], item["task_type"], asked["id"], asked["asked_at"], prompt, asked["schema"]])
    for budget in budgets:
        request = budget["question"]
        missing = amounts_text({request["unit"]: request["missing"]}, budget.get("currency"))
        rows.append([budget["id"], "(budget)", request["id"], request["asked_at"], f"Raise the limit by {missing}?", None])
    print_rows(["task or budget", "type", "question", "asked", "prompt", "schema"], rows)


QuestionOption = Annotated[
    int | None,
    typer.Option(min=0, metavar="ID", help="The question's id, as `get` lists it. Required if the task has asked more than one."),
]


def _decision(name: str, value: bool) -> Callable[..., None]:
    """Builds the CLI command `approve` or `deny`, which sends `value` as the answer."""

    def command(
        task_id: TaskArgument,
        question: QuestionOption = None,
        by: ByOption = None,
        tenant: TenantOption = None,
        server: ServerOption = SERVER,
        json: JsonOption = False,
    ) -> None:
        _decide(task_id, question, value, by, Client(server, tenant=tenant), json)

    command.__name__ = name
    command.__doc__ = f"Answer a task's question with {str(value).lower()}."
    return command


approve = _decision("approve", True)
deny = _decision("deny", False)


def _decide(task_id: str, question_id: int | None, value: bool, by: str | None, client: Client, json: bool) -> None:
    with client:
        task = client.get(whole_id(client, task_id))
        questions = [one for one in task.questions if not one.get("signal") and question_id in (None, one["id"])]
        if not questions:
            which = "" if question_id is None else f" {question_id}"
            raise ValueError(
                f"the task has no open question{which}; its status is {task.status}. `taskquorum inbox` lists all questions"
            )
        listed = "".join(f"\n{one['id']}: {one['prompt']:.200}" for one in questions[:20])
        id_needed = ValueError(f"the task has asked several questions. Name the one that you answer with --question ID:{listed}")
        if len(questions) > 1:
            raise id_needed
        [question] = questions
        try:
            answer = client.give_input(task.id, value, question=question_id, by=by)
        except ConflictError as error:
            if error.code != "question_needed":
                raise
            raise id_needed from error
        except InvalidError as error:
            if error.field == "by":
                raise
            other_way = f"taskquorum input {task.id} FILE --question {question['id']}"
            raise ValueError(
                f"the question does not take true or false ({error.detail}). Answer it with `{other_way}`"
            ) from error
    if json:
        print_json(answer)
    else:
        print_fields({"id": answer["id"], "approved" if value else "denied": question["prompt"], "status": answer["status"]})


def give_input(
    task_id: TaskArgument,
    file: FileArgument,
    epoch: Annotated[int | None, typer.Option(min=0, help="Answer only if the task is still at this epoch.")] = None,
    question: QuestionOption = None,
    by: ByOption = None,
    server: ServerOption = SERVER,
    json: JsonOption = False,
) -> None:
    """Answer a task's question with a JSON value. The value must match the question's schema."""
    value = read_json(file)
    with Client(server) as client:
        answer = client.give_input(whole_id(client, task_id), value, epoch=epoch, question=question, by=by)
    if json:
        print_json(answer)
    else:
        print_fields({"id": answer["id"], "status": answer["status"]})


def send_signal(
    name: Annotated[str, typer.Argument(metavar="NAME")],
    file: FileArgument,
    task: Annotated[str | None, typer.Option(metavar="ID", help="Queue the signal for this task only.")] = None,
    server: ServerOption = SERVER,
    json: JsonOption = False,
) -> None:
    """Send a signal to tasks that wait for it.

    Without --task, the signal reaches every task that waits for it now or within the next 24 hours.
    """
    value = read_json(file)
    with Client(server) as client:
        answer = client.signal(name, value, task_id=None if task is None else whole_id(client, task))
    if json:
        print_json(answer)
    else:
        print_fields({"signal": name, "task": None if task is None else answer["id"], "revision": answer["revision"]})
