"""Each part of a cluster is broken in each way, with networks, clocks and disks of its own."""
