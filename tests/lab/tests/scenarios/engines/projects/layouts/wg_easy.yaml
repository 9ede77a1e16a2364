# Fixed addresses of both IP versions, and a UDP port.
services:
  proxy: { image: server, command: proxy, networks: [wg] }
  wg-easy:
    image: server
    command: wg-easy 51820 51821
    container_name: wg-easy
    ports: ["51820:51820/udp", "51821:51821/tcp"]
    networks:
      wg: { ipv4_address: 10.42.42.42, ipv6_address: "fdcc:ad94:bacf:61a3::2a" }
networks:
  wg:
    driver: bridge
    enable_ipv6: true
    ipam:
      driver: default
      config: [{ subnet: 10.42.42.0/24 }, { subnet: "fdcc:ad94:bacf:61a3::/64" }]
