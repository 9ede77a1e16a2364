# A hostname with dots, and the port of SSH.
services:
  runner: { image: server, command: runner }
  gitlab:
    image: server
    command: gitlab 443 22
    container_name: gitlab
    hostname: gitlab.example.com
    ports: ["80:80", "443:443", "22:22"]
