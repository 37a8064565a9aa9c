# High availability: three managers on your etcd, with oplogs in your PostgreSQL.
leaseProfile: lan

manager:
  replicas: 3
  config:
    store.url: etcd:http://etcd-0.etcd:2379,http://etcd-1.etcd:2379,http://etcd-2.etcd:2379
    store.request_timeout: 2s
    leadership.leader_lease_ttl: 5s

executor:
  config:
    oplog.url: postgres://leasehold@postgres:5432/leasehold
  env:
    - name: PGPASSWORD
      valueFrom: {secretKeyRef: {name: leasehold-postgres, key: password}}
