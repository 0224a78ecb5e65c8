"""The scenarios of scripts/check/kubernetes."""
