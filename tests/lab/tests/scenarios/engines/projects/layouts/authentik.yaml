# Two services that wait for one database, and ports from variables.
services:
  postgresql:
    image: server
    command: postgresql
    healthcheck: { test: [CMD-SHELL, "true"], interval: 2s }
  server:
    image: server
    command: server 9000 9443
    ports: ["${HTTP_PORT:-9000}:9000", "${HTTPS_PORT:-9443}:9443"]
    depends_on: &database
      postgresql: { condition: service_healthy }
  worker: { image: server, command: worker, depends_on: *database }
