"""The holder and the database that the testkit simulates in memory.

They speak the real holder's protocol, so all the other code under test is the production code. A test may leave and
join again, and each join begins a new membership. Data that a real database would store is kept across memberships.
"""
