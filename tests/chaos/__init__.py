"""Scripts that break real processes under load, and judge by what callers and the database saw."""
