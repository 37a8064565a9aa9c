"""Live objects: one instance in memory for each key that is in use, with its connections.

`model` has the class that a service extends, and `handle` what its routes call. The `registry` finds or starts an
`instance`. An instance is an ordinary client of turns, which it takes in `saving`. Its output waits in the `gate` until
the changes before it are stored, and its input waits for the `budget`. A `connection` runs the handlers for one client,
and a `pump` moves that client's messages from and to one of the `sockets`.
"""
