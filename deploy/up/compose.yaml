services:
  visits:
    image: visits
    deploy: {replicas: 3}
    environment:
      DATABASE_URL: postgres://visits:${PASSWORD:?}@postgres/visits
    stop_grace_period: 30s
    restart: unless-stopped
    depends_on: [postgres]
  postgres:
    image: postgres:15
    environment: {POSTGRES_USER: visits, POSTGRES_PASSWORD: "${PASSWORD:?}"}
    volumes: ["data:/var/lib/postgresql/data"]
    restart: unless-stopped
  balancer:
    image: haproxy:2.6
    volumes: ["./haproxy.cfg:/usr/local/etc/haproxy/haproxy.cfg:ro"]
    ports: ["8080:8080"]
    restart: unless-stopped
volumes:
  data:
