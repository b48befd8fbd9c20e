"""Runs the examples and black-box tests of an earlier release on this version. See `python -m tests.previous_release --help`."""
