# Replicas with random ports, and a link with an alias.
services:
  zookeeper: { image: server, command: zookeeper 2181, ports: ["2181:2181"] }
  kafka: { image: server, command: kafka 9092, ports: ["9092"], links: ["zookeeper:zk"] }
