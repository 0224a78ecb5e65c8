"""`scripts/bench --sweep`: latency against offered load, and throughput against cores."""
