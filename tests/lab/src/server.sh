# Becomes systemd on a machine of its own: with the files below a root, what changes there in a directory, and its host's
# network. In new namespaces for mounts, processes, names and control groups.
set -eu
release=$1 dir=$2 resolv=$3 name=$4
shift 4
hostname "$name"
mkdir -p "$dir/changed" "$dir/work" "$dir/root" "$dir/docker"
mount -t overlay -o "lowerdir=$release,upperdir=$dir/changed,workdir=$dir/work" overlay "$dir/root"
cd "$dir/root"
if [ ! -e etc/weft-lab ]; then
    echo "$name" | tee etc/hostname >etc/weft-lab
    # sudo looks its host up, and there may be nobody to ask.
    echo "127.0.1.1 $name" >>etc/hosts
    # What is installed here is to run on none of them, and nobody logs in at a console.
    rm -rf etc/systemd/system/*.wants etc/systemd/system/ssh.service etc/systemd/system/ssh.socket
    ln -sf /dev/null etc/systemd/system/getty.target
    ln -sf /dev/null etc/systemd/system/console-getty.service
    mkdir -p etc/systemd/system/multi-user.target.wants
    for unit in ssh docker; do
        [ ! -e "lib/systemd/system/$unit.service" ] ||
            ln -s "/lib/systemd/system/$unit.service" etc/systemd/system/multi-user.target.wants/
    done
    # The tools of this machine's user would start at each login, and take most of its time.
    rm -f root/.bashrc root/.bash_profile root/.profile
    # Nobody looks for a manual there, and each package that brings one would have all of them read.
    rm -f var/lib/man-db/auto-update
    tr -d - </proc/sys/kernel/random/uuid >etc/machine-id
fi
mount -t proc proc proc
mount -t sysfs sysfs sys
mount -t tmpfs -o mode=755 tmpfs run
mount -t tmpfs -o mode=1777 tmpfs tmp
mount -t tmpfs -o mode=755 tmpfs dev
mkdir dev/net dev/pts dev/shm
for device in null zero full random urandom tty net/tun; do
    touch "dev/$device"
    mount --bind "/dev/$device" "dev/$device"
done
mount -t devpts -o newinstance,ptmxmode=666 devpts dev/pts
ln -s pts/ptmx dev/ptmx
ln -s /proc/self/fd dev/fd
ln -s /proc/self/fd/0 dev/stdin
ln -s /proc/self/fd/1 dev/stdout
ln -s /proc/self/fd/2 dev/stderr
# Engines lay file systems over each other, and not over one that is such itself.
mkdir -p var/lib/docker
mount --bind "$dir/docker" var/lib/docker
touch etc/resolv.conf
mount --bind "$resolv" etc/resolv.conf
for seen; do
    mkdir -p ".$seen"
    mount --bind "$seen" ".$seen"
done
mount -t cgroup2 cgroup sys/fs/cgroup
pivot_root . .
umount -l .
cd /
echo booting
exec env -i container=lab PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin /lib/systemd/systemd
