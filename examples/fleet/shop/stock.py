"""Looks up items in the warehouse."""

COUNTS = {"tea": 12, "milk": 0}


def is_available(item):
    return COUNTS.has_key(item) and COUNTS[item] > 0
