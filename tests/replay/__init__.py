"""Runs generated task programs on the real SDK with a crash at every point, and checks each run against an oracle."""
