"""The interruption test of `scripts/check/interrupt`.

`gate` runs a tool and lets its changes through one at a time. `testbed` has the nodes, and judges them by their keys.
`scenarios` and `keeper` say what to run, `kubernetes` mocks the keeper's API, and `driver` interrupts it.
"""
