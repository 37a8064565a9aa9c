# One manager, with its state and the oplogs in your PostgreSQL.
manager:
  config:
    store.url: postgres://leasehold@postgres:5432/leasehold
  env:
    - name: PGPASSWORD
      valueFrom: {secretKeyRef: {name: leasehold-postgres, key: password}}

executor:
  config:
    oplog.url: postgres://leasehold@postgres:5432/leasehold
  env:
    - name: PGPASSWORD
      valueFrom: {secretKeyRef: {name: leasehold-postgres, key: password}}
