#!/bin/bash
# Starts Kubernetes' control plane on a server of the lab. Arguments: the directory of the programs, the server's address, and the
# first two numbers of the services' addresses.
set -eu
bin=$1 address=$2 services=$3
cd /etc/kubernetes
echo 'lab,admin,1,system:masters' >tokens.csv
start() { systemd-run --quiet --same-dir --unit "$1" -p Restart=always -p RestartSec=2 "$bin/$1" "${@:2}"; }
start etcd --data-dir /run/etcd --listen-client-urls http://127.0.0.1:2379 --advertise-client-urls http://127.0.0.1:2379 \
    --listen-peer-urls http://127.0.0.1:2380
start kube-apiserver --etcd-servers http://127.0.0.1:2379 --advertise-address "$address" --service-cluster-ip-range "$services.0.0/16" \
    --tls-cert-file server.crt --tls-private-key-file server.key --token-auth-file tokens.csv --authorization-mode RBAC \
    --service-account-key-file server.key --service-account-signing-key-file server.key --service-account-issuer lab \
    --kubelet-preferred-address-types InternalIP --allow-privileged
start kube-controller-manager --kubeconfig config --leader-elect=false --secure-port 0 --root-ca-file ca.crt
start kube-scheduler --kubeconfig config --leader-elect=false --secure-port 0
