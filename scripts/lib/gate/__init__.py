"""Result counting and the retry policy of `scripts/test`."""
