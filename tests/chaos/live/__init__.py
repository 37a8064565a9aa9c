"""`make trial NAME=live`: clients edit live rooms on three units through a seeded sequence of faults."""
