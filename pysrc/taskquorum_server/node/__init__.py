"""Interface to the native node, which accepts typed commands and returns their outcomes."""
