#cloud-config
# Makes a new server a worker of a cluster. Replace these three words:
#
#     INVITATION    the output of: weft token --worker --ephemeral --ttl 30m
#     PROGRAM_URL   where you keep the static program of packaging/deb
#     CHECKSUM      its SHA-256
#
# Programs on the server can read user data from the cloud's metadata service. This invitation is void after its one use.
write_files:
  - path: /run/weft-invitation
    permissions: "0600"
    content: INVITATION
runcmd:
  - |
    set -e
    trap 'rm -f /run/weft-invitation /root/weft' EXIT
    curl --fail --silent --show-error --location --retry 5 --output /root/weft 'PROGRAM_URL'
    echo 'CHECKSUM  /root/weft' | sha256sum --check
    chmod 755 /root/weft
    /root/weft install
    PATH=$PATH:/usr/local/bin:/opt/bin weft up --join @/run/weft-invitation
