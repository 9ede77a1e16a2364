# A container in the network namespace of another one, which publishes its port.
services:
  library: { image: server, command: library }
  gluetun: { image: server, command: gluetun 8888, ports: ["8888:8888/tcp", "8085:8085"] }
  torrent: { image: server, command: torrent 8085, environment: [PORTS=], network_mode: "service:gluetun" }
