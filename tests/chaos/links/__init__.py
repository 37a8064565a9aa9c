"""Links between units, and to the database, are broken."""
