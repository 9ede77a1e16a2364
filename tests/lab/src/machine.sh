# Becomes the first process of a machine. In new mount and process namespaces, and its host's network; the arguments are a
# release's root, a directory for what changes there, the host's resolv.conf, and directories
# that are seen at the same paths.
set -eu
release=$1 dir=$2 resolv=$3
shift 3
mkdir -p "$dir/changed" "$dir/work" "$dir/root" "$dir/docker" "$dir/containers"
mount -t overlay -o "lowerdir=$release,upperdir=$dir/changed,workdir=$dir/work" overlay "$dir/root"
cd "$dir/root"
mount -t proc proc proc
mount -t sysfs sysfs sys
# podman 6 needs cgroup v2. If version 1 has this machine's controllers, podman can't set its default limit.
mount --bind "$(findmnt --types cgroup2 --first-only --noheadings --output TARGET)" sys/fs/cgroup
sed -i -e '/^pids_limit/d' -e '/^.containers/apids_limit = 0' etc/containers/containers.conf
mount --rbind /dev dev
mount -t tmpfs -o mode=755 tmpfs run
mkdir run/lock
# Engines lay file systems over each other, and not over one that is such itself.
mkdir -p var/lib/docker var/lib/containers
mount --bind "$dir/docker" var/lib/docker
mount --bind "$dir/containers" var/lib/containers
mount --bind "$resolv" etc/resolv.conf
for seen; do
    mkdir -p ".$seen"
    mount --bind "$seen" ".$seen"
done
# With chroot alone, engines would put what they start into the machine's root that is outside.
pivot_root . .
umount -l .
cd /
echo ready
# Takes up whoever loses his parent.
sleep infinity &
wait
