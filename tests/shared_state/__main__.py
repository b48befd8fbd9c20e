"""Edits generated documents on three real nodes, and prints those that end wrongly."""

import argparse
import asyncio
import logging
from collections import Counter

from tests.shared_state.run import edit_documents

parser = argparse.ArgumentParser(description=__doc__)
parser.add_argument("--documents", type=int, default=700)
parser.add_argument("--first", type=int, default=1, help="the seed of the first document")
arguments = parser.parse_args()
logging.disable(logging.WARNING)
outcomes, interruptions = asyncio.run(edit_documents(range(arguments.first, arguments.first + arguments.documents)))
wrong = [outcome for outcome in outcomes if any(outcome.faults())]
for outcome in wrong:
    print(outcome.report())
tasks = [task for outcome in outcomes for task in outcome.tasks]
clean = sum(outcome.is_clean for outcome in outcomes)
print("Interruptions:", dict(interruptions))
print("Errors:", dict(Counter(task.error["code"] for task in tasks if task.error)))
print("Warnings:", dict(Counter(warning["code"] for task in tasks for warning in task.warnings)))
print(f"{len(tasks)} tasks edited {len(outcomes)} documents. {clean} had no failure or warning, and {len(wrong)} are wrong.")
raise SystemExit(bool(wrong) or 2 * clean < len(outcomes))
