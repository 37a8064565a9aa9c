"""Objects in partitions, on plain PostgreSQL and on Citus."""
