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

_LENIENT_BY_DEFAULT = {
    "cluster/replay/test_replay_changes": (
        "a_loop_that_resumes_from_a_checkpoint_does_not_silently_get_old_results*-signal-default?",
        "a_loop_that_resumes_from_a_checkpoint_does_not_silently_get_old_results*-uuid-default?",
        "a_new_step_in_each_attempt_does_not_keep_a_failing_task_alive?[!m]*",
        "a_recorded_step_that_the_replay_does_not_reach_is_reported*default?",
        "a_step_is_not_silently_tried_again_after_its_compensation*default?",
    ),
    "cluster/replay/test_replay_questions": (
        "a_changed_prompt_uses_the_answer_with_a_warning_or_fails*default?",
        "a_question_inside_an_effect_without_verify_is_reported?default?",
        "an_answer_does_not_go_to_another_branch_when_the_prompts_vary?default?",
    ),
    "cluster/replay/test_replay_unchanged": (
        "a_step_may_run_in_only_one_attempt",
        "an_argument_that_varies_does_not_repeat_the_call?[!q]*",
    ),
    "integrations/test_sessions": ("a_run_that_an_older_sdk_began_still_adds_the_history_to_each_request?True*",),
    "sdk/test_environment": ("randomness_outside_steps_is_reported", "strict_replay_turns_a_warning_into_a_failure"),
}
_RERUN_A_HANDLED_STEP = {
    "cluster/replay/test_replay_changes": (
        "a_handled_error_is_not_silently_reopened_when_the_function_keeps_failing?default?",
        "a_handwritten_retry_loop_gets_new_tries_in_each_attempt",
        "errors_that_were_collected_and_raised_later_are_tried_again",
    ),
}
_WARN_ABOUT_A_WRONG_REPLAY = {
    "integrations/test_langgraph_steps": ("an_interrupt_inside_an_ordinary_step_is_rejected?True?",),
    "integrations/test_model_clients": ("identical_parallel_calls_keep_their_own_responses",),
    "integrations/test_model_errors_and_tiers": ("reading_past_the_end_of_a_stream_that_an_error_has_closed_warns?True?",),
    "sdk/test_replay_rules": (
        "a_change_beside_other_code_warns_only_if_the_step_made_it?step?",
        "a_changed_object_is_reported*",
        "a_long_error_is_replayed_whole_or_warns?9000000?",
        *(f"a_replay_that_goes_wrong_warns?{job}*" for job in ("cancelled_writer", "instalments", "other_")),
        "a_step_that_changes_its_object_warns_in_the_first_run_and_again_when_the_change_is_lost",
    ),
    "sdk/test_timers": ("a_timeout_expires_whether_it_is_short_or_long*",),
    "sdk/test_watching": (
        "a_change_by_code_that_a_timer_has_woken_is_not_made_twice",
        "a_change_inside_such_a_value_causes_a_warning",
        "a_value_that_cannot_be_stored_causes_a_warning*",
        "a_value_that_differs_in_the_replay_is_not_overwritten",
        "parallel_steps_and_the_code_between_them?True?",
    ),
}
_EXPECT_A_LOST_CHANGE = {
    "cluster/replay/test_replay_warnings": (
        "a_task_type_overrides_the_variable_that_makes_warnings_failures",
        "tasks_with_warnings_are_found_and_counted",
    ),
    "manual/test_pages": ("examples_run_as_printed?docs/guides/unit-tests.md?",),
    "sdk/test_environment": ("crash_runs_detect_a_step_that_changes_a_variable",),
    "sdk/test_replay_rules": ("a_block_that_changes_a_local_list_is_reported",),
}
_REPEAT_AN_EFFECT = {
    "cluster/steps/test_kept_effects": (
        "expand_warns_that_its_children_may_repeat_a_kept_effect",
        "forget_steps_warns_if_it_cannot_remember_all_kept_effects",
        "new_data_does_not_silently_repeat_an_earlier_effect?False?",
    ),
    "sdk/test_effect_rule": ("verify_is_not_called_for_the_failure_of_another_call",),
    "sdk/test_effects_after_checkpoints": (
        "a_different_call_does_not_use_up_the_record?False?",
        "another_line_with_other_inputs_runs_with_a_warning*",
        "two_loops_are_different_lines?<lambda>*",
    ),
}

_ANY_ANSWER = 'A question without a schema accepted any answer, so "No" approved it.'
_TESTS_BY_BUG = {
    _ANY_ANSWER: _ANSWER_WITH_OTHER_VALUES,
    "By default, a replay used the records of other calls, and only warned.": _LENIENT_BY_DEFAULT,
    "A step ran again although the function had reacted to its error, so a card and a wallet both paid.": _RERUN_A_HANDLED_STEP,
    "Even a strict replay went on without something that the first run had.": _WARN_ABOUT_A_WRONG_REPLAY,
    "A replay lost a step's change to a list.": _EXPECT_A_LOST_CHANGE,
    "An effect could run twice without a decision.": _REPEAT_AN_EFFECT,
}

EXPECTED_TO_DIFFER: dict[str, str] = {
    **{
        f"tests/{file}.py::test_{name}": bug
        for bug, by_file in _TESTS_BY_BUG.items()
        for file, names in by_file.items()
        for name in names
    },
    "tests/sdk/test_environment.py::test_several_questions_are_open_and_each_gets_its_own_answer": _ANY_ANSWER,
    "tests/integrations/test_langgraph.py::test_a_model_call_before_an_interrupt_is_not_repeated": (
        "An answer without an id could approve a later question."
    ),
    "tests/integrations/test_sessions.py::test_a_processor_that_is_listed_first_causes_a_warning_and_loses_no_history": (
        "The stored messages reached the model unprocessed, with only a warning."
    ),
    "tests/cluster/budgets/test_max_cost.py::test_settings_without_a_currency_keep_it": (
        "A reset of the settings changed the currency in which the recorded costs were shown."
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
    # These expect a warning where a task now fails or asks.
    "a retry from a step runs later steps again, keeps effects",
    "a cycle through a tool's Set causes a warning",
    # This drops a client's first response, which now only names the cluster. The call then succeeds.
    "an answer or a retry whose response is lost is reported as possibly applied",
)
"""Patterns for the names of TypeScript tests that are left out, for the same reason as `EXPECTED_TO_DIFFER`."""
