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
    cd ~root
    trap 'rm -f /run/weft-invitation ./weft' EXIT
    curl --fail --silent --show-error --location --retry 5 --output ./weft 'PROGRAM_URL'
    echo 'CHECKSUM  ./weft' | sha256sum --check
    chmod 755 ./weft
    ./weft install
    PATH=$PATH:/usr/local/bin:/opt/bin weft up --join @/run/weft-invitation
