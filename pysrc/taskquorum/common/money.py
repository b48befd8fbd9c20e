"""Converts between money as people write it, such as "0.50 USD", and the whole millionths that the cluster counts."""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Final

MONEY: Final = "money"
"""The name of the unit in which budgets, estimates and costs count money."""
DEFAULT_CURRENCY: Final = "USD"
MILLIONTHS: Final = 1_000_000

_AMOUNT: Final = re.compile(r"\s*(?=\.?[0-9])([0-9]{0,18})(?:\.([0-9]{1,18}))?\s*([A-Za-z]{3})\s*")


def split_money(text: str) -> tuple[int, str]:
    """Returns the millionths and the currency of an amount such as "0.50 USD".

    Raises:
        ValueError: The text is not an amount with a currency, or it is more precise than a millionth.
    """
    found = _AMOUNT.fullmatch(text)
    if found is None:
        raise ValueError(
            f'money must be an amount with a currency, such as "0.50 USD", or an integer number of millionths, got {text[:100]!r}'
        )
    whole = found[1]
    fraction = (found[2] or "").rstrip("0")
    currency = found[3].upper()
    if len(fraction) > 6:
        raise ValueError(f"money is counted in millionths, so it can have at most 6 decimal places, got {text[:100]!r}")
    return int(whole or 0) * MILLIONTHS + int(fraction.ljust(6, "0")), currency


def parse_money(value: int | str, currency: str) -> int:
    """Returns an amount of money in millionths.

    Args:
        value: An amount with a currency, such as "0.50 USD", or an integer, which already is a number of millionths.
        currency: The cluster's currency.

    Raises:
        ValueError: The value is not an amount of money, or it is in another currency. Currencies are never converted.
    """
    if isinstance(value, int) and not isinstance(value, bool) and value >= 0:
        return value
    if not isinstance(value, str):
        raise ValueError(
            f'money must be an amount with a currency, such as "0.50 {currency}", or a non-negative integer number of '
            f"millionths, got {value!r}"
        )
    millionths, given = split_money(value)
    if given != currency:
        raise ValueError(
            f"the cluster counts money in {currency} and does not convert currencies, got {value[:100]!r}. Give the amount in "
            f"{currency}"
        )
    return millionths


def parse_amounts(amounts: Mapping[str, int | str], currency: str) -> dict[str, int]:
    """Returns a cost, an estimate or a set of limits with its money in millionths. Integers are returned unchanged.

    Raises:
        ValueError: The money is invalid (see `parse_money`), or another unit has text as its amount.
    """
    parsed = {}
    for unit, amount in amounts.items():
        if isinstance(amount, str) and unit != MONEY:
            raise ValueError(f"{unit[:100]} must be an integer, got {amount[:100]!r}. Only the unit 'money' takes a currency")
        parsed[unit] = parse_money(amount, currency) if isinstance(amount, str) else amount
    return parsed


def format_money(millionths: int, currency: str) -> str:
    """Returns millionths as an exact amount with two to six decimal places, such as "0.50 USD" or "0.000125 USD"."""
    whole, fraction = divmod(abs(millionths), MILLIONTHS)
    decimals = f"{fraction:06}".rstrip("0").ljust(2, "0")
    return f"{'-' if millionths < 0 else ''}{whole}.{decimals} {currency}"


def format_amount(unit: str, amount: int, currency: str) -> str:
    """Returns an amount of any unit for people to read, such as "0.50 USD" or "2,000 tokens"."""
    return format_money(amount, currency) if unit == MONEY else f"{amount:,} {unit}"
