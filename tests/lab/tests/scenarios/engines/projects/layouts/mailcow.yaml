# Subnets of both IP versions, fixed addresses from a variable, and a container as name server.
services:
  unbound-mail:
    image: server
    command: unbound
    networks:
      mail-network: { ipv4_address: "${NETWORK:-172.22.1}.254", aliases: [unbound] }
  redis-mail:
    image: server
    command: redis 6379
    ports: ["127.0.0.1:7654:6379"]
    networks:
      mail-network: { ipv4_address: "${NETWORK:-172.22.1}.249", aliases: [redis] }
  postfix-mail:
    image: server
    command: postfix 25
    dns: ["${NETWORK:-172.22.1}.254"]
    environment: ["NETWORK=${NETWORK:-172.22.1}"]
    ports: ["25:25"]
    networks:
      mail-network: { ipv4_address: "${NETWORK:-172.22.1}.253", aliases: [postfix] }
  nginx-mail:
    image: server
    command: nginx
    ports: ["80:80"]
    depends_on: [redis-mail]
    networks:
      mail-network: { aliases: [nginx] }
networks:
  mail-network:
    driver: bridge
    driver_opts: { com.docker.network.bridge.name: br-mail }
    enable_ipv6: true
    ipam:
      driver: default
      config:
        - subnet: ${NETWORK:-172.22.1}.0/24
        - subnet: fd4d:6169:6c63:6f77::/64
