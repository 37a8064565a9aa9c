apiVersion: v2
name: leasehold
description: Shard ownership by leases with fencing epochs
version: 0.1.7
appVersion: 0.1.7
kubeVersion: ">=1.30.0-0"
