"""The check behind scripts/check/paths: `table` lists the commands and paths, and `probe` records what a server reports."""
