"""The tests of the previous release that run on this version, and those of them that are expected to differ.

`TESTS` must together take less than five minutes on two cores. `NOT_BLACK_BOX` leaves out tests that use private names. The only
acceptable reason for an entry of `EXPECTED_TO_DIFFER` is a wrong result that this version corrects. Such an entry can fail for
any reason, so the corrected result needs a test in this version. The run fails if a test is skipped, or if an entry passes or
names no test. With `--commit`, an older release's tests run with no expected differences.
"""

_REPEATED = "An effect whose record was deleted ran twice, with only a warning. It now needs a decision."
_BUDGETS, _STATE = "tests/integrations/test_model_budgets.py", "tests/integrations/test_framework_state.py"
_RULES = "tests/sdk/test_replay_rules.py"

EXPECTED_TO_DIFFER = {
    f"{_RULES}::test_an_effect_without_its_record_is_never_repeated_silently[options0]": _REPEATED,
    f"{_RULES}::test_an_effect_without_its_record_is_never_repeated_silently[options1]": _REPEATED,
    f"{_RULES}::test_a_replay_that_goes_wrong_warns[outer_loop-effect_repeated]": _REPEATED,
    f"{_RULES}::test_a_replay_that_goes_wrong_warns[new_reference-effect_repeated]": _REPEATED,
    "tests/cluster/test_replay_warnings.py::test_an_effect_that_forget_steps_has_deleted_is_not_repeated": (
        "Only fail_on_warnings kept such an effect from running twice, by failing the task. Every mode now waits for a decision."
    ),
    "tests/cluster/test_replay_calls.py::test_a_step_that_timed_out_is_not_called_again_in_a_replay[False]": (
        "A plain step with a timeout left its caller's transaction without a warning. The task's result is unchanged."
    ),
    f"{_BUDGETS}::test_calls_wait_for_each_other_before_their_limit_is_lowered": (
        "Parallel calls ran in turn, and each got a limit that the budget did not need and that filled rate limits."
    ),
    f"{_BUDGETS}::test_a_cost_that_is_reported_again_after_its_step_warns": "The cost counted twice, with only a warning.",
    f"{_STATE}::test_a_sleep_in_a_runners_tool_is_not_reported_to_the_model": "A sleep in a tool failed the task.",
    **{
        f"tests/sdk/test_timers.py::test_a_short_timeout_expires_and_a_long_one_warns[{form}-new_event_loop{loop}]": (
            "A timeout of ten minutes around a sleep of an hour never expired."
        )
        for form in ("in_stack", "in_anyio", "in_enumerate", "<lambda>")
        for loop in range(2)
    },
}
"""The previous release's tests that must now fail, because they assert a bug that this version fixes. Each value describes the
bug.

List a test for no other reason: a program that gave a right result must keep working. Empty the list after a release.
"""

_GUIDES = ("steps", "replay", "waiting", "approvals", "migrating", "unit-tests")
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
)
_CLUSTER = (
    "examples",
    "replay_calls",
    "replay_changes",
    "replay_questions",
    "replay_unchanged",
    "replay_warnings",
    "step_costs",
    "open_steps",
    "max_cost",
)
_SDK = ("environment", "replay_checks", "replay_rules", "replay_upgrades", "step_errors", "threaded_steps", "timers", "watching")

TESTS = (
    *(
        f"tests/manual/test_pages.py::test_examples_run_as_printed[{page}]"
        for page in ("README.md", *(f"docs/guides/{name}.md" for name in _GUIDES))
    ),
    *(f"tests/manual/test_model_pages.py::test_examples_run_as_printed[docs/{page}.md]" for page in _MODEL_PAGES),
    *(f"tests/integrations/test_{name}.py" for name in _ADAPTERS),
    *(f"tests/cluster/test_{name}.py" for name in _CLUSTER),
    *(f"tests/sdk/test_{name}.py" for name in _SDK),
)
"""Files and tests that use the public interface. Together they must take less than five minutes on two cores."""

NOT_BLACK_BOX = (f"{_STATE}::test_a_task_from_an_earlier_release_does_not_repeat_the_effect_in_its_tool",)
"""Tests in the files of `TESTS` that are left out, because they use private names."""
