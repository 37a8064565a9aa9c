apiVersion: v2
name: leasehold
description: Shard ownership by leases with fencing epochs
version: 0.2.0
appVersion: 0.2.0
kubeVersion: ">=1.30.0-0"
