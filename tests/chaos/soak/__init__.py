"""Random pairs of faults, between an upgrade and a rollback."""
