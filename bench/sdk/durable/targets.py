"""The ratios that the benchmark of durable runs reports, and their targets."""

from typing import Final

from bench.sdk.summary import Ratio

RATIOS: Final = (
    Ratio(("taskquorum", "steps_per_s"), ("dbos3", "steps_per_s"), "≥", 10),
    Ratio(("taskquorum", "steps_per_s"), ("dbos1", "steps_per_s"), "≥", 6),
    Ratio(("taskquorum", "step_ms"), ("dbos3", "step_ms"), "≤", 0.7),
    Ratio(("taskquorum", "turns_per_s"), ("dbos1", "turns_per_s"), "≥", 1),
    Ratio(("taskquorum", "steps_per_s"), ("restate", "steps_per_s"), "≥", 3),
    Ratio(("taskquorum", "turns_per_s"), ("restate", "turns_per_s"), "≥", 1.5),
    Ratio(("taskquorum", "step_ms"), ("restate", "step_ms")),
    Ratio(("taskquorum", "signal_working_ms"), ("taskquorum", "signal_waiting_ms"), "≤", 2),
    Ratio(("taskquorum", "token_us"), ("dbos1", "token_us")),
    Ratio(("taskquorum", "token_us"), ("earlier", "token_us"), "≤", 0.4),
    Ratio(("taskquorum", "first_token_ms"), ("earlier", "first_token_ms"), "≤", 1),
)
