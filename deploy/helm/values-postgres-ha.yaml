# High availability on your PostgreSQL: a leader and two standby managers, with their state and the oplogs there.
# See docs/deploy/database.md for what a failover of the database needs. A release of values-postgres.yaml can upgrade to this.
manager:
  replicas: 3
  config:
    # Name a Service that follows the primary, or every server: postgres://leasehold@db1:5432,db2:5432/leasehold
    store.url: postgres://leasehold@postgres:5432/leasehold
    leadership.standbys: true
  env:
    - name: PGPASSWORD
      valueFrom: {secretKeyRef: {name: leasehold-postgres, key: password}}

executor:
  config:
    oplog.url: postgres://leasehold@postgres:5432/leasehold
  env:
    - name: PGPASSWORD
      valueFrom: {secretKeyRef: {name: leasehold-postgres, key: password}}
