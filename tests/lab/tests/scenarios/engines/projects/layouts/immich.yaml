# Fixed container names, and dependencies that must be healthy.
x-healthy: &healthy { test: [CMD, "true"], interval: 2s }
services:
  database: { image: server, command: database, container_name: photos_postgres, healthcheck: *healthy, volumes: ["data:/data"] }
  redis: { image: server, command: redis, container_name: photos_redis, healthcheck: *healthy }
  learning: { image: server, command: learning, container_name: photos_machine_learning }
  server:
    image: server
    command: server 2283
    container_name: photos_server
    ports: ["2283:2283"]
    depends_on:
      database: { condition: service_healthy }
      redis: { condition: service_healthy }
volumes:
  data:
