"""A service whose every effect can be checked in its rows, and the faults that other scripts apply to it."""
