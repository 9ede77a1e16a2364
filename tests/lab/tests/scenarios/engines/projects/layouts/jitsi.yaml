# Dots in the name of the network and in aliases, and a UDP port.
services:
  prosody:
    image: server
    command: prosody
    expose: ["5222"]
    networks:
      meet.jitsi: { aliases: [xmpp.meet.jitsi] }
  jicofo: { image: server, command: jicofo 8888, ports: ["127.0.0.1:8888:8888"], depends_on: [prosody], networks: [meet.jitsi] }
  jvb: { image: server, command: jvb 10000, ports: ["10000:10000/udp"], depends_on: [prosody], networks: [meet.jitsi] }
  web:
    image: server
    command: web
    ports: ["8000:80"]
    networks:
      meet.jitsi: { aliases: [meet.jitsi] }
networks:
  meet.jitsi:
