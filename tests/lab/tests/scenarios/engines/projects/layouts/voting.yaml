# Two networks, and a random port.
services:
  db: { image: server, command: db, networks: [back-tier] }
  redis: { image: server, command: redis 6379, ports: ["6379"], networks: [back-tier] }
  vote: { image: server, command: vote, ports: ["8080:80"], depends_on: [redis], networks: [front-tier, back-tier] }
  result: { image: server, command: result, ports: ["8081:80"], networks: [front-tier] }
  worker: { image: server, command: worker, depends_on: [db, redis], networks: [back-tier] }
networks:
  front-tier:
  back-tier:
