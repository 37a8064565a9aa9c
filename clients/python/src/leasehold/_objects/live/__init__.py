"""Live objects: one instance in memory for each key that is in use, with its connections.

`model` has the class that a service extends, and `handle` what its routes call. The `registry` finds or starts an
`instance`, after the `back_off` of a key that has failed. An instance is an ordinary client of turns, which its `saver`
takes. `parts` decides whether other turns have made it obsolete. Its output waits in the `gate` until the changes before
it are stored, and its input waits for the `budget`. A `document` keeps a model's updates in a log.

A `connection` runs the `handlers` for one client, who is a `newcomer` until `connect` has returned. A `pump` moves that
client's messages from and to one of the `sockets`, through an `outbox`. Handlers and writes take turns
in `lanes`. `closing` has the close codes, the `reporter` writes the log, and an instance's `record` feeds the
operator's page.
"""
