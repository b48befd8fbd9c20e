"""The list of benchmarks, their stored results, and the tables that the manual shows of them."""
