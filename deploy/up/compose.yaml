services:
  visits:
    image: visits
    deploy: {replicas: 3}
    environment:
      DATABASE_URL: postgres://visits:${PASSWORD:?}@postgres/visits
      # Trusts X-Forwarded-* headers from the private network.
      LEASEHOLD__ROUTE__TRUSTED_PROXIES: 10.0.0.0/8,172.16.0.0/12,192.168.0.0/16
      FORWARDED_ALLOW_IPS: 10.0.0.0/8,172.16.0.0/12,192.168.0.0/16
      LEASEHOLD_STATE_DIR: /var/tmp
    # Keeps the lock files, so that a restarted container need not wait for the lease.
    volumes: [/var/tmp]
    stop_grace_period: 30s
    restart: unless-stopped
    depends_on: [postgres]
  postgres:
    image: postgres:15
    environment: {POSTGRES_USER: visits, POSTGRES_PASSWORD: "${PASSWORD:?}"}
    # The image runs tables.sql once, when it creates the database.
    volumes: ["data:/var/lib/postgresql/data", "./tables.sql:/docker-entrypoint-initdb.d/tables.sql:ro"]
    restart: unless-stopped
  balancer:
    image: haproxy:2.6
    volumes: ["./haproxy.cfg:/usr/local/etc/haproxy/haproxy.cfg:ro"]
    ports: ["8080:8080"]
    restart: unless-stopped
volumes:
  data:
