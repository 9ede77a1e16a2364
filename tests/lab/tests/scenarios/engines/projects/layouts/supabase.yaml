# A container name with a dot, and a health check that uses the service's own name.
services:
  db: { image: server, command: db, container_name: base-db }
  studio:
    image: server
    command: studio
    healthcheck: { test: [CMD, curl, -sS, "http://studio/"], interval: 2s }
  realtime: { image: server, command: realtime, container_name: realtime-dev.base-realtime, depends_on: [db] }
  kong:
    image: server
    command: kong 8000
    ports: ["8000:8000/tcp"]
    depends_on:
      studio: { condition: service_healthy }
