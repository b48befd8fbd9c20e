"""Arranges `--help`: the sections of the command list, and an example for every command.

`tests/manual/test_help.py` parses each example with the real command line, and fails if a command has none.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, Final

SECTIONS: Final = {
    "Get started": ("dev", "demo", "agent", "submit", "get", "list"),
    "Inspect tasks": ("steps", "follow", "logs", "explain", "watch", "agents", "usage", "history", "replay", "rerun"),
    "Control tasks": ("inbox", "approve", "deny", "input", "signal", "cancel", "retry", "fork", "reschedule", "delete"),
    "Connect other tools": ("exec", "pool", "demand", "mcp", "types"),
    "Schedules, graphs and limits": ("schedule", "template", "import", "budget", "quota", "tenant", "pause"),
    "Shared state": ("session", "kv", "txn", "blob", "lock", "conflicts"),
    "Run a cluster": ("serve", "cluster", "settings", "token", "certs", "backup", "restore", "inspect", "mirror"),
}
"""The top-level commands, in the order in which `taskquorum --help` lists them."""

_SUBMIT: Final = """echo '{"task_type":"echo","task_data":"hi"}' | taskquorum submit - --wait"""
_TASK: Final = "5e1c9f3a"
_BLOB: Final = '"$SHA256"'

EXAMPLES: Final[dict[str, tuple[str, ...]]] = {
    "": ("taskquorum dev", _SUBMIT, "taskquorum submit --help"),
    "dev": ("taskquorum dev", "taskquorum dev --nodes 1 --agents 0 --data-dir ./cluster"),
    "demo": ("taskquorum demo", "taskquorum demo ./docs --report docs.html"),
    "agent": ("taskquorum agent worker:agent", "taskquorum agent worker:summarize --slots 8 --capability gpu=1"),
    "exec": ("taskquorum exec --task-type train -- ./train.sh",),
    "pool ray": ("taskquorum pool ray pool.yaml", "taskquorum pool ray pool.yaml --stop"),
    "pool kubernetes": ("taskquorum pool kubernetes pool.yaml", "taskquorum pool kubernetes pool.yaml --check"),
    "pool report": ('taskquorum pool report gpu "no GPU is free" --task-type train',),
    "demand": ("taskquorum demand --task-type train --resource gpu_milli=1000",),
    "mcp": ("taskquorum mcp", "taskquorum mcp --server http://node-1:8080,http://node-2:8080"),
    "types list": ("taskquorum types list",),
    "types publish": ("taskquorum types publish summarize --input-schema input.json",),
    "types unpublish": ("taskquorum types unpublish summarize",),
    "submit": (_SUBMIT, "taskquorum submit tasks.ndjson --idempotency-key import-1"),
    "get": (f"taskquorum get {_TASK}", f"taskquorum get {_TASK} --wait --json"),
    "list": ("taskquorum list --status failed --type summarize", "taskquorum list --by-error"),
    "usage": ("taskquorum usage --by-model",),
    "history": (f"taskquorum history {_TASK} --output failure.json",),
    "rerun": ("taskquorum rerun --type support --since 7d --max-cost '2 USD' worker:agent",),
    "replay": (f"taskquorum replay {_TASK} worker:agent", "taskquorum replay --type refund worker:agent"),
    "inbox": ("taskquorum inbox",),
    "steps": (f"taskquorum steps {_TASK}",),
    "follow": (f"taskquorum follow {_TASK}", f"taskquorum follow {_TASK} --json"),
    "logs": (f"taskquorum logs {_TASK} --follow",),
    "explain": (f"taskquorum explain {_TASK}",),
    "watch": (f"taskquorum watch {_TASK}", "taskquorum watch --kinds node,agent"),
    "agents": ("taskquorum agents",),
    "agents reset": ("taskquorum agents reset agent-1",),
    "approve": (f"taskquorum approve {_TASK}",),
    "deny": (f"taskquorum deny {_TASK} --by Dana",),
    "input": (f"echo true | taskquorum input {_TASK} -",),
    "signal": ("""echo '{"paid": true}' | taskquorum signal order-42 -""",),
    "cancel": (f"taskquorum cancel {_TASK}",),
    "retry": (
        f"taskquorum retry {_TASK}",
        f"taskquorum retry {_TASK} --from-step 3 --dry-run",
        "taskquorum retry --error TimeoutError --since 2h",
    ),
    "fork": (f"""taskquorum fork {_TASK} --from-step 2 --data '{{"model": "large"}}'""",),
    "delete": (f"taskquorum delete {_TASK}",),
    "reschedule": (f"taskquorum reschedule {_TASK} --priority 5 --exclude agent-1",),
    "schedule put": (
        """taskquorum schedule put nightly cron='30 2 * * *' task='{"task_type":"echo"}'""",
        "taskquorum schedule put pulse every_ms=5000 task=@task.json",
    ),
    "schedule get": ("taskquorum schedule get nightly",),
    "schedule list": ("taskquorum schedule list",),
    "schedule runs": ("taskquorum schedule runs nightly",),
    "schedule pause": ("taskquorum schedule pause nightly",),
    "schedule resume": ("taskquorum schedule resume nightly",),
    "schedule run": ("taskquorum schedule run nightly", "taskquorum schedule run nightly --due-at 2030-01-31T02:30:00Z"),
    "schedule delete": ("taskquorum schedule delete nightly",),
    "template put": ("taskquorum template put weekly graph=@graph.json", "taskquorum template put weekly @template.json"),
    "template get": ("taskquorum template get weekly",),
    "template list": ("taskquorum template list",),
    "template delete": ("taskquorum template delete weekly",),
    "import": ("taskquorum import workflow.json --dry-run",),
    "agents versions": ("taskquorum agents versions",),
    "session list": ("taskquorum session list", "taskquorum session list --prefix ann/ --order used"),
    "session wait": ("taskquorum session wait user-42 --after 17",),
    "session update": ("taskquorum session update user-42 --title Refunds",),
    "session get": ("taskquorum session get user-42",),
    "session items": ("taskquorum session items user-42 --last 10",),
    "session delete": ("taskquorum session delete user-42",),
    "budget spending": ("taskquorum budget spending support/42",),
    "budget put": (
        "taskquorum budget put research tokens=100000 when_exhausted=ask",
        """taskquorum budget put support each='{"tokens": 50000}' period=month""",
    ),
    "budget get": ("taskquorum budget get research",),
    "budget list": ("taskquorum budget list",),
    "budget reset": ("taskquorum budget reset research",),
    "budget delete": ("taskquorum budget delete research",),
    "budget answer": ("taskquorum budget answer research tokens=5000", "taskquorum budget answer research --decline"),
    "quota put": ("taskquorum quota put openai requests_per_minute=60 concurrency=8",),
    "quota get": ("taskquorum quota get openai",),
    "quota list": ("taskquorum quota list",),
    "quota delete": ("taskquorum quota delete openai",),
    "tenant put": ("""taskquorum tenant put research weight=3 shares='{"schedules": 5000}'""",),
    "tenant get": ("taskquorum tenant get research",),
    "tenant list": ("taskquorum tenant list",),
    "tenant reset": ("taskquorum tenant reset research",),
    "tenant delete": ("taskquorum tenant delete research",),
    "pause put": ("taskquorum pause put upgrade task_type=transcribe reason='new model'",),
    "pause get": ("taskquorum pause get upgrade",),
    "pause list": ("taskquorum pause list",),
    "pause delete": ("taskquorum pause delete upgrade",),
    "kv get": ("taskquorum kv get config/model",),
    "kv put": ("""taskquorum kv put config/model '{"name": "large"}'""",),
    "kv delete": ("taskquorum kv delete config/model",),
    "kv list": ("taskquorum kv list config/",),
    "kv lease": ("taskquorum kv lease --ttl 30",),
    "kv watch": ("taskquorum kv watch config/",),
    "txn": ("taskquorum txn transaction.json",),
    "blob upload": ("taskquorum blob upload report.pdf --key reports/latest",),
    "blob download": (f"taskquorum blob download {_BLOB} report.pdf",),
    "blob delete": (f"taskquorum blob delete {_BLOB}",),
    "blob list": ("taskquorum blob list",),
    "lock acquire": ("taskquorum lock acquire deploy --ttl 60 --wait 10",),
    "lock renew": ("taskquorum lock renew deploy 17",),
    "lock release": ("taskquorum lock release deploy 17",),
    "lock list": ("taskquorum lock list",),
    "lock show": ("taskquorum lock show deploy",),
    "lock run": ("taskquorum lock run deploy -- make deploy",),
    "conflicts list": ("taskquorum conflicts list --open",),
    "conflicts show": ('taskquorum conflicts show "$CONFLICT_ID"',),
    "conflicts resolve": ('taskquorum conflicts resolve "$CONFLICT_ID" --winner "$TASK_ID"',),
    "conflicts watch": ("taskquorum conflicts watch",),
    "serve": ("taskquorum serve --node-id node-1 --data-dir ./data", "taskquorum serve --config node.toml --check"),
    "cluster status": ("taskquorum cluster status",),
    "cluster nodes": ("taskquorum cluster nodes",),
    "cluster drain": ("taskquorum cluster drain node-2 --wait",),
    "cluster add": ("taskquorum cluster add node-4 --address 10.0.0.4:7000",),
    "cluster remove": ("taskquorum cluster remove node-4",),
    "cluster replace": ("taskquorum cluster replace node-2",),
    "cluster access-control": ("taskquorum cluster access-control on",),
    "cluster confirm-move": ("taskquorum cluster confirm-move",),
    "cluster confirm-restore": ("taskquorum cluster confirm-restore", "taskquorum cluster confirm-restore --nothing-ran"),
    "cluster transfer": ("taskquorum cluster transfer node-2",),
    "cluster snapshot": ("taskquorum cluster snapshot",),
    "cluster verify": ("taskquorum cluster verify",),
    "settings show": ("taskquorum settings show",),
    "settings set": ("taskquorum settings set retention.tasks_max=100000 shares.locks=2000",),
    "settings unset": ("taskquorum settings unset shares.budgets",),
    "settings reset": ("taskquorum settings reset",),
    "token create": ("taskquorum token create --scope submit --scope read --days 90",),
    "token list": ("taskquorum token list",),
    "token recover": ("taskquorum token recover ./admin-token",),
    "token revoke": ('taskquorum token revoke "$TOKEN_ID"',),
    "certs init": ("taskquorum certs init ./certs --node node-1,node-2,node-3 --host localhost",),
    "backup": ("taskquorum backup cluster.backup", "taskquorum backup last.backup --rescue --server http://10.0.0.3:8080"),
    "restore": ("taskquorum restore cluster.backup --data-dir ./data --node-id node-1",),
    "inspect": ("taskquorum inspect ./data",),
    "mirror": ("taskquorum mirror --dsn postgresql://localhost/taskquorum",),
}
"""Shell commands for each command path. A group without an entry shows the example of its first subcommand."""

GUESSES: Final = {
    "status": "taskquorum cluster status",
    "nodes": "taskquorum cluster nodes",
    "start": "taskquorum dev",
    "up": "taskquorum dev",
    "worker": "taskquorum agent MODULE:NAME",
    "workers": "taskquorum agents",
    "run": "taskquorum submit FILE",
    "result": "taskquorum get ID",
    "show": "taskquorum get ID",
    "describe": "taskquorum get ID",
    "tasks": "taskquorum list",
    "ls": "taskquorum list",
    "reject": "taskquorum deny ID",
    "help": "taskquorum --help",
    "version": "taskquorum --version",
}
"""Command names that people know from other tools, and the command that they probably want."""


def walk(command: Any, path: str = "") -> Iterator[tuple[str, Any]]:
    """Yields a command and all commands below it, each with its path, such as `kv get`."""
    yield path, command
    for name, below in getattr(command, "commands", {}).items():
        yield from walk(below, f"{path} {name}".strip())


def examples(path: str, command: Any) -> tuple[str, ...]:
    """Returns the examples of a command."""
    return next((EXAMPLES[found][: None if found == path else 1] for found, _ in walk(command, path) if found in EXAMPLES), ())


def arrange(root: Any) -> None:
    """Sorts the commands into their sections, and completes the help of each one."""
    for section, names in SECTIONS.items():
        for name in names:
            if name in root.commands:  # The server's commands are missing if only the client is installed.
                root.commands[name] = root.commands.pop(name)
                root.commands[name].rich_help_panel = section
    for path, command in walk(root):
        lines = examples(path, command)
        command.epilog = "\n\n".join(["Examples:" if len(lines) > 1 else "Example:", *lines])
        # Typer keeps a docstring's line breaks, which do not fit the width of the terminal.
        command.help = "\n\n".join(" ".join(paragraph.split()) for paragraph in (command.help or "").split("\n\n"))
        for parameter in command.get_params(command.context_class(command)):  # This includes --help.
            if getattr(parameter, "is_flag", False):
                parameter.metavar = ""  # Typer would show `<bool>`, although a flag takes no value.
