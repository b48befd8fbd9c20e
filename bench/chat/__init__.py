"""Measures what a streamed reply costs without taskquorum, with it, and on DBOS."""
