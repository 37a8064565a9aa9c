"""Objects: durable state for each key. They reach the membership through `_core.interface` only.

`definitions` has what a service declares, `caller` what any process asks of an object's owner, and `owner` what that
owner does. `live` keeps an object's model in memory, with its connections. `values` converts between the service's
types and JSON. The holder does all the database work, and this package reaches it through `channel` and `link`.
"""
