"""Shared code of the soak tests: realistically misbehaving clients, fault injection and data checks."""
