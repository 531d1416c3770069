# Usage: sh engine.sh DIRECTORY CGROUP...
#
# Runs dockerd with its files in DIRECTORY. The caller has created mount and PID namespaces, and the cgroups.
directory=$1
shift
for group in "$@"; do
	echo 0 >"$group/cgroup.procs"
done

exec unshare --cgroup sh -eus "$directory" <<'SCRIPT'
mount --make-rprivate /
mount -t proc proc /proc
ip link set lo up

# /sys must show only this network namespace and these cgroups.
umount -l /sys
mount -t sysfs sysfs /sys
controllers=$(cut -d: -f2 /proc/self/cgroup | grep -wE 'cpu|cpuacct|memory|pids|freezer|devices') || true
if [ -z "$controllers" ]; then
	mount -t cgroup2 cgroup2 /sys/fs/cgroup
	mkdir /sys/fs/cgroup/daemon
	echo 0 >/sys/fs/cgroup/daemon/cgroup.procs
else
	mount -t tmpfs cgroup /sys/fs/cgroup
	for name in $controllers; do
		mkdir "/sys/fs/cgroup/$name"
		mount -t cgroup -o "$name" cgroup "/sys/fs/cgroup/$name"
	done
fi

# dockerd and containerd would change machine-wide parameters, and write to fixed paths.
for name in kernel fs vm; do
	mount --bind -o ro "/proc/sys/$name" "/proc/sys/$name"
done
for path in /run /opt /etc/docker; do
	mount -t tmpfs tmpfs "$path"
done
mount --make-rshared /

# This shell stays as PID 1, and reaps orphans.
dockerd --host "unix://$1/socket" --data-root "$1/data" --exec-opt native.cgroupdriver=cgroupfs \
	--default-address-pool base=172.16.0.0/12,size=24 </dev/null &
wait
SCRIPT
