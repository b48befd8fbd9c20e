"""Conflicts over what tasks read and write."""
