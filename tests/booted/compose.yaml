name: shop
services:
  db:
    image: busybox
    init: true
    restart: unless-stopped
    command: httpd -f -h /data
    volumes: ["data:/data"]
  web:
    image: busybox
    init: true
    restart: unless-stopped
    command: sh -c 'httpd -h /www && exec nc -ll -p 7 -e cat'
    ports: ["8080:80", "7007:7"]
    depends_on: [db]
volumes:
  data:
