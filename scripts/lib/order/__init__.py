"""The order checker behind scripts/check/order.

Every change of a key is unique: a value names the operation that wrote it, and a deletion or pop is identified by the value
that it removed. The log therefore gives each key's versions in order, and each reply says which versions an operation
read and wrote. No check has to search for an order.

Recording: `round` runs `clients` that send `workloads`, between `disturbances`, against `servers`. The result is a `history`.
Checking: `refusals`, `log`, `serial`, `pushes` and `replay`.
"""
