"""The bad-neighbour benchmark, which `scripts/measure/neighbours` runs."""
