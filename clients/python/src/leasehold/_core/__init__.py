"""This process's membership of the cluster: leases, hand-overs, admission and quotas.

The holder, a helper process, keeps the lease with the managers. The code here talks to the holder, runs the service's
callbacks as shards come and go, and decides which calls may run. It knows neither objects nor HTTP servers, and those
use it only through `interface`.
"""
