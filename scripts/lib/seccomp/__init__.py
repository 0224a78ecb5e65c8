"""Runs commands under the seccomp filters of container runtimes."""
