"""The tests of the previous release that run on this version, and those of them that are expected to differ.

`TESTS` must together take less than five minutes on two cores. `NOT_BLACK_BOX` leaves out tests that use private names. The only
acceptable reason for an entry of `EXPECTED_TO_DIFFER` is a wrong result that this version corrects. Such an entry can fail for
any reason, so the corrected result needs a test in this version. The run fails if a test is skipped, or if an entry passes or
names no test. With `--commit`, an older release's tests run with no expected differences.
"""

EXPECTED_TO_DIFFER: dict[str, str] = {}
"""The previous release's tests that must now fail, because they assert a bug that this version fixes. Each value describes the
bug.

List a test for no other reason: a program that gave a right result must keep working. Empty the list after a release.
"""

_GUIDES = ("steps", "effects", "replay", "waiting", "approvals", "budgets", "unit-tests", "conversations", "handlers")
_MODEL_PAGES = (
    "guides/model-calls",
    "integrations/langchain",
    "integrations/langgraph",
    "integrations/openai-agents",
    "integrations/pydantic-ai",
)
_ADAPTERS = (
    "openai_agents",
    "model_clients",
    "pydantic_ai",
    "langchain",
    "langgraph",
    "langgraph_steps",
    "framework_state",
    "framework_introductions",
    "model_budgets",
    "model_errors_and_tiers",
    "prompt_deploys",
    "recording",
    "replayed_responses",
    "sessions",
    "tool_variables",
)
_CLUSTER = (
    "programs/test_examples",
    "replay/test_replay_calls",
    "replay/test_replay_changes",
    "replay/test_replay_questions",
    "replay/test_replay_unchanged",
    "replay/test_replay_warnings",
    "budgets/test_step_costs",
    "budgets/test_max_cost",
    "steps/test_kept_effects",
    "steps/test_open_steps",
    "sessions/test_sessions",
)
_SDK = (
    "effect_rule",
    "effects_after_checkpoints",
    "environment",
    "replay_checks",
    "replay_rules",
    "replay_upgrades",
    "step_errors",
    "threaded_steps",
    "timers",
    "watching",
)

TESTS = (
    *(
        f"tests/manual/test_pages.py::test_examples_run_as_printed[{page}]"
        for page in ("README.md", *(f"docs/guides/{name}.md" for name in _GUIDES))
    ),
    *(f"tests/manual/test_model_pages.py::test_examples_run_as_printed[docs/{page}.md]" for page in _MODEL_PAGES),
    *(f"tests/integrations/test_{name}.py" for name in _ADAPTERS),
    *(f"tests/cluster/{name}.py" for name in _CLUSTER),
    *(f"tests/sdk/test_{name}.py" for name in _SDK),
)
"""Files and tests that use the public interface. Together they must take less than five minutes on two cores."""

RUN_OTHER_FILES = ("tests/manual/", "tests/cluster/programs/test_examples.py")
"""The tests that run the release's manual pages and examples.

`--skip-unchanged` never skips them, because a page or an example can change while its test file stays the same.
"""

NOT_BLACK_BOX = (
    "tests/sdk/test_timers.py::test_a_suspension_that_cuts_off_work_outside_a_step_warns",
    "tests/integrations/test_framework_state.py::test_a_task_from_an_earlier_release_does_not_repeat_the_effect_in_its_tool",
    "tests/integrations/test_tool_variables.py::test_a_replay_that_lacks_a_change_to_a_module_variable_warns",
)
"""Tests in the files of `TESTS` that are left out, because they use private names."""

TYPESCRIPT_ON_CURRENT_SDK = ("agent", "ai", "chat", "client")
"""The release's files in typescript/test that run on this version's SDK. The others are slow, or test its internals."""

TYPESCRIPT_ON_RELEASED_SDK = ("agent", "client")
"""The files that also run on the release's own SDK, to test it against this version's nodes."""

TYPESCRIPT_TOO_SLOW = (
    "a result that arrives while there is no leader",
    "servers that refuse, hang or fail",
    "a node with TLS and tokens",
)
"""Patterns for the names of TypeScript tests that are left out, because they wait long for a timeout or for nodes to start."""

TYPESCRIPT_NO_LONGER_REFUSED: tuple[str, ...] = ()
"""Patterns for the names of TypeScript tests that are left out, because they expect the refusal of something that works now."""
