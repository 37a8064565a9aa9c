"""The cluster of the testkit. "The testkits" in docs/internals/architecture.md has an overview.

`holder` plays the manager. Objects are served by the real holder's code, in a child process. A test may leave and join
again, and each join begins a new membership. Data that a real database would store is kept across memberships.
"""
