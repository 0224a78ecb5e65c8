"""`scripts/bench --report`: runs every published benchmark on one build, and writes an HTML report and the manual's figures."""
