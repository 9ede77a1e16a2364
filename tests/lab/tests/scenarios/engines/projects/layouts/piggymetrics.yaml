# Services with names that weft reserves for the cluster.
services:
  dns: { image: server, command: dns }
  config: { image: server, command: config, healthcheck: { test: [CMD, "true"], interval: 2s } }
  gateway:
    image: server
    command: gateway 4000
    ports: ["80:4000"]
    depends_on: &config
      config: { condition: service_healthy }
  account-service: { image: server, command: account-service, depends_on: *config }
