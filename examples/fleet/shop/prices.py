"""Calculates prices in whole cents."""

CURRENCY = "EUR"


def discounted(cents, percent):
    return cents * (100 - percent) / 100


def total(cents_by_item):
    return sum(cents_by_item.itervalues())
