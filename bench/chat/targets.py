"""The ratios that the benchmark of streamed replies reports, and their targets."""

from typing import Final

from bench.sdk.summary import Ratio

RATIOS: Final = (
    Ratio(("chat_turn", "cpu_ms"), ("bare", "cpu_ms"), "≤", 1.6),
    Ratio(("chat_turn", "agent_ms"), ("bare", "cpu_ms"), "≤", 1.0),
    Ratio(("chat_turn", "updates"), ("unbatched", "updates"), "≥", 1),
    Ratio(("chat_turn", "agent_ms"), ("unbatched", "agent_ms")),
    Ratio(("wrapped", "cpu_ms"), ("bare", "cpu_ms")),
    Ratio(("wrapped", "cpu_ms"), ("dbos", "cpu_ms"), "≤", 1),
    Ratio(("chat_turn", "cpu_ms"), ("dbos_batched", "cpu_ms")),
    Ratio(("typescript", "cpu_ms"), ("bare_ai_sdk", "agent_ms")),
    Ratio(("typescript", "agent_ms"), ("bare_ai_sdk", "agent_ms")),
)
