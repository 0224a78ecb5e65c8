"""The check behind scripts/check/paths.

`cases` lists the commands, and `table` the paths that they take. `probe` records what a server reports, and `allowances` lists
the intended differences from Valkey.
"""
