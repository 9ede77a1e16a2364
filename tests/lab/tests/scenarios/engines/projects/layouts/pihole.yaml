# A name server on port 53, with a second one at a fixed address.
services:
  upstream:
    image: server
    command: upstream
    networks:
      dns_net: { ipv4_address: 172.30.9.2 }
  pihole:
    image: server
    command: pihole 53
    hostname: pi.hole
    environment: { UPSTREAMS: "172.30.9.2#5053" }
    ports: ["53:53/tcp", "53:53/udp", "80:80/tcp"]
    depends_on: [upstream]
    networks:
      dns_net: { ipv4_address: 172.30.9.3 }
networks:
  dns_net:
    ipam:
      config: [{ subnet: 172.30.9.0/24 }]
