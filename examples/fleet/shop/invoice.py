"""Bills the available items of an order."""

from prices import discounted, total
from stock import is_available


def amount_due(cents_by_item, percent):
    delivered = {item: cents for item, cents in cents_by_item.iteritems() if is_available(item)}
    return discounted(total(delivered), percent)
