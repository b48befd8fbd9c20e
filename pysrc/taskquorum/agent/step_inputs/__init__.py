"""Reads the values that a step receives, to identify the call, to notice changes and to show them to people."""
