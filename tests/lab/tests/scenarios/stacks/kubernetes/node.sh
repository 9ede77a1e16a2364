#!/bin/bash
# Makes a server of the lab a Kubernetes node. Arguments: the directory of the programs, the server's address, that of the name
# server, and further flags of kube-proxy. Docker has the image `lab`, and /weft.tar is weft's.
set -eu
bin=$1 address=$2 dns=$3
cd /etc/kubernetes
docker save lab >/lab.tar
systemctl stop docker.socket docker containerd
nft flush ruleset
ip link del docker0
# kubelet wants these values, but they belong to the whole test machine. With protectKernelDefaults it never writes them.
for setting in vm/overcommit_memory=1 vm/panic_on_oom=0 kernel/panic=10 kernel/panic_on_oops=1 kernel/keys/root_maxkeys=1000000 \
    kernel/keys/root_maxbytes=25000000; do
    file=$(mktemp)
    echo "${setting#*=}" >"$file"
    mount --bind "$file" "/proc/sys/${setting%=*}"
done
mount --make-rshared /
ln -s null /dev/kmsg
rm -rf /etc/cni/net.d
install -D "$bin/../lib/cni/loopback" /opt/cni/bin/loopback
cat >/etc/containerd/config.toml <<END
version = 2
root = "/var/lib/docker/kubernetes"
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "docker.io/library/pause:latest"
disable_apparmor = true
disable_cgroup = true
restrict_oom_score_adj = true
[plugins."io.containerd.grpc.v1.cri".cni]
bin_dir = "/opt/cni/bin"
END
# containerd 2 has no disable_cgroup, and the lab's servers have no cgroup controllers.
if [[ $(containerd --version) == */v2\ * ]]; then
    install -D /dev/stdin /usr/local/sbin/runc <<'END'
#!/bin/bash
if [[ $* =~ create\ --bundle\ ([^ ]+) ]]; then
    sed -Ei 's/"(cpu|memory|pids|unified|hugepageLimits)":/"unused-\1":/g' "${BASH_REMATCH[1]}/config.json"
fi
PATH=/usr/sbin:/usr/bin exec runc "$@"
END
fi
systemctl start containerd
for image in /lab.tar /weft.tar; do ctr -n k8s.io images import "$image"; done
ctr -n k8s.io images tag docker.io/library/{lab,pause}:latest
cat >kubelet.yaml <<END
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
authentication: {anonymous: {enabled: true}, webhook: {enabled: false}}
authorization: {mode: AlwaysAllow}
protectKernelDefaults: true
cgroupsPerQOS: false
enforceNodeAllocatable: []
localStorageCapacityIsolation: false
failSwapOn: false
evictionHard: {memory.available: 1Mi}
imageGCHighThresholdPercent: 100
resolvConf: ""
clusterDomain: cluster.local
clusterDNS: [$dns]
END
start() { systemd-run --quiet --same-dir --unit "$1" -p "Restart=$2" "$bin/$1" --kubeconfig config "${@:3}"; }
start kubelet no --config kubelet.yaml --node-ip "$address"
# It ends when its Node gets another address.
start kube-proxy always --conntrack-max-per-core 0 --conntrack-min 0 --conntrack-tcp-timeout-established 0s \
    --conntrack-tcp-timeout-close-wait 0s "${@:4}"
