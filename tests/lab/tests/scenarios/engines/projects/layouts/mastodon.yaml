# An internal network beside a normal one, and a port on the loopback address.
services:
  db: { image: server, command: db, networks: [internal_network] }
  sidekiq: { image: server, command: sidekiq, depends_on: [db], networks: [external_network, internal_network] }
  web:
    image: server
    command: web 3000
    ports: ["127.0.0.1:3000:3000"]
    depends_on: [db]
    networks: [external_network, internal_network]
networks:
  external_network:
  internal_network: { internal: true }
