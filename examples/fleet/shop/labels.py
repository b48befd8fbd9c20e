"""Writes the labels for the shelves."""

from prices import CURRENCY


def labels(cents_by_item):
    return sorted(item + " (" + CURRENCY + ")" for item in cents_by_item.iterkeys())
