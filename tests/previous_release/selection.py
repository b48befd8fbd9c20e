"""The tests of the previous release that run on this version, and those of them that are expected to differ.

`TESTS` must together take less than five minutes on two cores. `NOT_BLACK_BOX` leaves out tests that use private names. The only
acceptable reason for an entry of `EXPECTED_TO_DIFFER` is a wrong result that this version corrects. Such an entry can fail for
any reason, so the corrected result needs a test in this version. The run fails if a test is skipped, or if an entry passes or
names no test. With `--commit`, an older release's tests run with no expected differences.
"""

_ANSWER_WITH_OTHER_VALUES = {
    "cluster/replay/test_replay_calls": (
        "a_durable_time_limit_expires_while_the_task_is_suspended*",
        "a_time_limit_that_was_met_does_not_expire_in_a_later_replay*",
    ),
    "cluster/replay/test_replay_changes": (
        "a_deploy_that_changes_a_list_gives_no_item_the_result_of_another*",
        "a_loop_that_resumes_from_a_checkpoint_does_not_silently_get_old_results*question*",
        "a_retry_with_other_data_does_not_silently_use_the_old_results*question*",
        "a_task_runs_again_from_a_step_and_keeps_its_effects*",
    ),
    "cluster/replay/test_replay_questions": (
        "a_swallowed_suspension_still_asks_and_nothing_runs_before_the_answer*",
        "reminders_are_sent_while_a_question_is_open*",
        "a_task_asks_more_than_64_questions*",
        "a_signal_is_not_lost_to_a_wait_that_has_timed_out*",
    ),
    "cluster/replay/test_replay_unchanged": (
        "an_argument_that_varies_does_not_repeat_the_call*question*",
        "a_question_without_await_still_suspends_the_task",
        "a_message_list_that_the_steps_change_does_not_disturb_the_replay",
        "a_function_that_skips_to_its_checkpoint_keeps_its_keyed_results",
    ),
    "cluster/steps/test_open_steps": ("a_task_can_ask_between_opening_and_closing_a_step*",),
    "integrations/test_langchain": ("tools_ask_a_person_and_await_a_child*",),
    "integrations/test_langgraph_steps": ("each_tool_call_resumes_its_own_subgraph?ask-*",),
    "integrations/test_recording": ("a_sub_agent_without_middleware_repeats_no_tool",),
    "sdk/test_environment": (
        "a_task_can_get_more_than_64_answers",
        "a_correct_function_survives_a_crash_at_every_point",
    ),
    "sdk/test_threaded_steps": ("a_thread_that_is_late_does_not_count_as_a_diverged_replay",),
}
"""The tests, by file, that answer a question without a schema with something other than true or false."""

_ANY_ANSWER = 'A question without a schema accepted any answer, so "No" approved it.'

EXPECTED_TO_DIFFER: dict[str, str] = {
    **{f"tests/{file}.py::test_{name}": _ANY_ANSWER for file, names in _ANSWER_WITH_OTHER_VALUES.items() for name in names},
    "tests/sdk/test_environment.py::test_several_questions_are_open_and_each_gets_its_own_answer": _ANY_ANSWER,
    "tests/integrations/test_langgraph.py::test_a_model_call_before_an_interrupt_is_not_repeated": (
        "An answer without an id could approve a later question."
    ),
    "tests/integrations/test_sessions.py::test_a_processor_that_is_listed_first_causes_a_warning_and_loses_no_history": (
        "The stored messages reached the model unprocessed, with only a warning."
    ),
}
"""The previous release's tests that must now fail, because they assert a bug that this version fixes. Each key is a pattern for
`fnmatch`, and each value describes the bug.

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
    "tests/sdk/test_replay_upgrades.py::test_wait_for_is_part_of_its_callers_branch[True]",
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

TYPESCRIPT_EXPECTED_TO_DIFFER: tuple[str, ...] = (
    # These answer a question without a schema with something other than true or false.
    "steps, a Python child, a question, a signal and a sleep",
    "an error that the function does not handle is tried again",
    "an answer that comes after a timeout loses",
    "a version that cannot replay a task hands it back",
)
"""Patterns for the names of TypeScript tests that are left out, for the same reason as `EXPECTED_TO_DIFFER`."""
