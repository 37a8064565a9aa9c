apiVersion: v2
name: leasehold
description: Shard ownership by leases with fencing epochs
version: 0.1.6
appVersion: 0.1.6
kubeVersion: ">=1.30.0-0"
