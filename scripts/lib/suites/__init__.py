"""Runs the test suites of Redis and Valkey."""
