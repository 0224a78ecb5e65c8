"""Third-party clients and applications that the checks run."""
