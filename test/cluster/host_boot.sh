# Boots a test host. It runs as PID 1 of new namespaces of every kind but user, and ends by executing systemd.
# The environment describes the host; see Host.bootCommand.
#
# The kernel is this machine's. So /sys and /proc/sys, except for the network's settings, are read-only, /dev has none
# of this machine's own devices, and the capabilities for the clock, modules and the kernel's log are dropped.
umask 022
mount --make-rprivate /
echo "$NAME" >/proc/sys/kernel/hostname

ip link add eth0 address "$MAC" type veth peer name "$PORT" netns "$SWITCH"
nsenter --net="$SWITCH" ip link set "$PORT" master "$BRIDGE" up
ip link set lo up
ip link set eth0 up
ip address add "$ADDRESS" dev eth0
# Most hosts use CUBIC. A route can select it even if this machine's settings forbid it as a namespace's default.
ip route add default via "$GATEWAY" congctl cubic

# The file stands for the platter: a write that reaches it survives a power cut, so it need not be synced in turn.
barrier=nobarrier
if [ -n "${FAULTY:-}" ]; then # a process outside the host serves the file, and has to see the flushes
	mount -i -t fuse -o fd=3,rootmode=100000,user_id=0,group_id=0 disk "$DIRECTORY/disk"
	exec 3>&-
	barrier=barrier
fi
mount -t ext4 -o loop,$barrier,noinit_itable,discard "$DIRECTORY/disk" "$DIRECTORY/root"
cd "$DIRECTORY/root"
if [ ! -s etc/machine-id ]; then
	echo "$NAME" >etc/hostname
	printf '127.0.0.1 localhost\n127.0.1.1 %s\n' "$NAME" >etc/hosts
	if [ -L etc/resolv.conf ]; then
		printf '[Resolve]\nDNS=%s\n' "$GATEWAY" >etc/systemd/resolved.conf
	else
		echo "nameserver $GATEWAY" >etc/resolv.conf
	fi
	cp "$KEY" etc/ssh/laptop.pub
	tr -d - </proc/sys/kernel/random/uuid >etc/machine-id

	# systemd gives these services a new /proc, which would show this machine's boot ID, and so hide every reboot.
	for service in meshd volumed; do
		overrides=usr/local/lib/systemd/system/colloid-$service.service.d
		mkdir -p $overrides
		printf '[Service]\nBindReadOnlyPaths=/dev/.boot_id:/proc/sys/kernel/random/boot_id\n' >$overrides/boot-id.conf
	done
	sync -f .
fi

mount -t tmpfs -o mode=755 tmpfs dev
for device in null zero full random urandom tty fuse loop-control; do
	cp -a "/dev/$device" dev
done
mkdir dev/net dev/pts dev/shm
mknod -m 666 dev/net/tun c 10 200
for n in $(seq 0 127); do
	mknod -m 600 "dev/loop$n" b 7 "$n"
done
mount -t devpts -o newinstance,ptmxmode=666,gid=5,mode=620 devpts dev/pts
ln -s pts/ptmx dev/ptmx

# A container may mount proc only if the host has a copy that nothing covers.
mkdir -p .host/proc .host/old
mount -t proc proc .host/proc
mount -t proc proc proc
for path in proc/sys proc/sysrq-trigger; do
	[ ! -e $path ] || mount --bind -o ro $path $path
done
mount --bind .host/proc/sys/net proc/sys/net
cat /proc/sys/kernel/random/uuid >dev/.boot_id
mount --bind dev/.boot_id proc/sys/kernel/random/boot_id

mount -t sysfs sysfs sys
[ ! -d sys/fs/ext4 ] || mount --bind sys/fs/ext4 sys/fs/ext4 # mountd sets the room of volumes here
mount --bind sys/devices/virtual/bdi sys/devices/virtual/bdi # and the limit on their unwritten data here
limits=sys/class/bdi/$(mountpoint -d .) # a volume of a host that has lost power may have left its limit on this disk
[ ! -e "$limits/strict_limit" ] || { echo 100 >"$limits/max_ratio" && echo 0 >"$limits/strict_limit"; }
mount -o remount,bind,ro sys
mount -t cgroup2 cgroup2 sys/fs/cgroup

# The controllers that this machine has bound to cgroup v1 are missing from v2. runnerd finds them here.
for controllers in $(cut -d: -f2 proc/self/cgroup | grep -wE "$CONTROLLERS"); do
	mkdir -p ".host/cgroup/$controllers"
	mount -t cgroup -o "$controllers" cgroup ".host/cgroup/$controllers"
done

pivot_root . .host/old
hash -r
umount --lazy /.host/old
mount --make-rshared /
exec setpriv --bounding-set=-sys_time,-sys_module,-sys_rawio,-syslog,-audit_control,-wake_alarm \
	env -i container=other /lib/systemd/systemd "systemd.setenv=$SERVICE_VARIABLE"
