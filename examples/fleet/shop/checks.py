"""Tests the shop's modules. Each test imports its own module, so that it can pass before the others are ported."""

from importlib import import_module
from unittest import TestCase

ORDER = {"tea": 999, "milk": 120, "jam": 300}


class Checks(TestCase):
    def test_prices(self):
        prices = import_module("prices")
        self.assertEqual(prices.total(ORDER), 1419)
        self.assertEqual(prices.discounted(999, 10), 899)

    def test_stock(self):
        stock = import_module("stock")
        self.assertEqual([item for item in ORDER if stock.is_available(item)], ["tea"])

    def test_labels(self):
        self.assertEqual(import_module("labels").labels(ORDER), ["jam (EUR)", "milk (EUR)", "tea (EUR)"])

    def test_invoice(self):
        self.assertEqual(import_module("invoice").amount_due(ORDER, 10), 899)
