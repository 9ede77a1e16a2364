# A client of its own host.
services:
  ollama: { image: server, command: ollama 11434, container_name: ollama, ports: ["11434:11434"] }
  open-webui:
    image: server
    command: open-webui 8080
    container_name: open-webui
    ports: ["${WEBUI_PORT-3000}:8080"]
    extra_hosts: ["host.docker.internal:host-gateway"]
    depends_on: [ollama]
