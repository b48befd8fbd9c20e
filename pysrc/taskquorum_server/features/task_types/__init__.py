"""The catalog of task types: those that were published with a description, and those that live agents accept."""
