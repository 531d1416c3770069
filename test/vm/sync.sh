# Tests synchronous volumes on three VMs that form a cluster and have the image localhost/box:1. $1 is the directory of
# the script "node". $2 is the step to run.
work=$1
shift

# on N SCRIPT
on() {
	output=$("$work/node" "$1" "set -e; $2")
	case $output in
	*"exit 0") printf %s "${output%exit 0}" ;;
	*) echo "node$1: $2: $output" >&2 && return 1 ;;
	esac
}

# await COMMAND... pauses for as long as each attempt took, so that polling does not starve an emulated CPU.
await() {
	for _ in $(seq 100); do
		began=$(date +%s)
		"$@" >/dev/null 2>&1 && return
		sleep $(($(date +%s) - began + 3))
	done
	"$@"
}

# find_owner sets owner to the machine, among those given, that serves the volume.
find_owner() {
	for owner; do
		request "$owner" /cgi-bin/put?0 | grep -q ok && return
	done
	return 1
}

request() { "$work/node" lan curl -sSf --connect-timeout 20 -m 120 "http://192.168.77.$1:8090$2"; }
is_ok() { on "$1" "colloid volumes | grep '^ledger-0 .* ok .*quorum'"; }
live=/var/lib/colloid/mountd/groups/ledger-0/live

# apply [SETTING OF THE VOLUME]
apply() {
	on 1 "colloid apply -f - <<EOF
stateful ledger {
	image localhost/box:1
	command httpd -f -p 8080 -h /data
	port 8090:8080 mode=host
	replication sync
	volume data /data ${1-}
	stop_grace 1s
	mem 64mb
}
EOF"
}

deploy() {
	for n in 1 2 3; do
		on $n "echo 'sync_volumes true' >>/etc/colloid/mountd.policy; sync"
	done
	await on 1 "test \$(colloid status -o json | grep -A3 sync_cells | grep -c '\"[0-9a-f]\{16\}\"') = 3"
	on 1 'colloid doctor | grep "^ok *volumes *FUSE"'
	apply
	await is_ok 1
	for n in 1 2 3; do
		on $n "test -d $live/lost+found || exit 0; mkdir -p $live/data/cgi-bin; cd $live/data/cgi-bin
			printf '#!/bin/sh\necho\necho \$QUERY_STRING >>/data/ledger && sync /data/ledger && echo ok\n' >put
			chmod 755 put; sync -f put"
	done
	await find_owner 1 2 3
	# blockd has become an I/O flusher (PF_MEMALLOC_NOIO), and has then dropped its capability.
	on "$owner" 'pid=$(pgrep -x blockd); grep "^CapPrm:.0*$" /proc/$pid/status; test $(($(cut -d" " -f9 /proc/$pid/stat) & 0x80000)) != 0'
}

# Under mountd's systemd unit, the volume shows the room of its hosts, and grows with a larger size=.
grow() {
	on "$owner" "test \$(df -m --output=avail $live | tail -1) -lt \$(df -m --output=avail /var/lib/colloid/blockd | tail -1)"
	size=$(($(on "$owner" "df -m --output=size $live | tail -1") + 2048))
	apply "size=$((size + 1024))mb"
	await on "$owner" "test \$(df -m --output=size $live | tail -1) -gt $size"
	await find_owner 1 2 3
}

# spare_memory prints the KiB that a program on the owner could take. MemAvailable includes the daemons' page cache, but the
# kernel does not reclaim the part of that cache which their MemoryMin protects.
spare_memory() {
	on "$owner" 'cd /sys/fs/cgroup/colloid.slice; echo min $(cat memory.min); echo current $(cat memory.current)
		cat memory.stat /proc/meminfo' | awk '
		{ value[$1] = $2 }
		END {
			cache = value["active_file"] + value["inactive_file"]
			excess = value["current"] - value["min"]
			protected = excess > 0 ? cache - excess : cache
			printf "%d\n", value["MemAvailable:"] - (protected > 0 ? protected / 1024 : 0)
		}'
}

# The host has almost no memory left, and processes with and without a memory limit write more than that.
short_memory() {
	hog=$(($(spare_memory) - 80000))
	on "$owner" 'mkdir -p /hog; mount -t tmpfs -o size=100% hog /hog
		fallocate -l '"$hog"'K /hog/file
		systemd-run -q --scope -p MemoryMax=32M dd if=/dev/zero of='"$live"'/data/ballast bs=1M count=48 conv=fsync
		dd if=/dev/zero of='"$live"'/data/ballast bs=1M count=96 conv=fsync; umount /hog'
	on "$owner" "rm $live/data/ballast; ! dmesg | grep -i 'blocked for more\|out of memory'"
}

# churn_snapshots has the owner take snapshots, and delete each after the next, until it loses power.
churn_snapshots() {
	on "$owner" 'cat >/run/churn <<"EOF"
while sleep 1; do
	next=$(colloid volumes snapshot ledger) || continue
	[ -n "$last" ] && colloid volumes rm-snapshot ledger "$last" && echo "$last" >>/run/churned
	last=${next%% *}
done
EOF
: >/run/churned
systemd-run -q -E HOME=/root sh /run/churn'
}

# All machines lose their page caches at once, under writes. The owner stays off, so the data must come from the others.
power_cut() {
	await is_ok "$owner"
	test "$(request "$owner" "/cgi-bin/put?saved")" = ok
	request "$owner" /ledger >"$work/saved"
	saved=$(on "$owner" "colloid volumes snapshot ledger" | grep -oE '^[0-9a-f]{12}')
	churn_snapshots
	while :; do
		number=$(date +%s%N)
		if [ "$(request "$owner" "/cgi-bin/put?$number" 2>&1)" = ok ]; then echo "$number"; else sleep 1; fi
	done >"$work/acknowledged" &
	client=$!
	trap 'kill $client' EXIT
	await awk 'END { exit NR < 20 }' "$work/acknowledged"

	# The power fails while snapshots are still being taken and deleted.
	deleted=$(on "$owner" "wc -l </run/churned")
	await on "$owner" "test \$(wc -l </run/churned) -gt $deleted"
	echo "cutting the power after deleting at least $((deleted + 1)) snapshots"

	printf '%s\n' 1 2 3 | xargs -P 3 -I NUMBER "$work/node" NUMBER off
	kill $client
	trap - EXIT

	old=$owner
	others=$(echo 1 2 3 | tr -d "$old")
	for n in $others; do
		"$work/node" "$n" on
	done
	await find_owner $others
	request "$owner" /ledger >"$work/ledger"
	"$work/node" "$old" on

	if grep -vxFf "$work/ledger" "$work/acknowledged"; then
		echo "these acknowledged writes were lost" && return 1
	fi
	echo "all $(wc -l <"$work/acknowledged") acknowledged writes are present on node$owner"
	await is_ok "$old"

	# The snapshot from before the power cut has survived it too. find_owner adds zeros to the ledger.
	on "$owner" "colloid volumes restore ledger $saved --yes"
	await find_owner 1 2 3
	request "$owner" /ledger >"$work/ledger"
	test "$(sort -u "$work/ledger")" = "$(sort -u "$work/saved")"
	on "$owner" "colloid volumes fsck ledger"
}

hostile_superblock() {
	on "$owner" "tune2fs -e panic \$(findmnt -no source $live); colloid scale ledger 0"
	await on "$owner" "! findmnt $live"
	on "$owner" "colloid scale ledger 1"
	await on "$owner" "colloid volumes 2>&1 | grep 'asks the kernel to panic'"
	on "$owner" "colloid delete ledger"
	await on "$owner" "colloid volumes rm ledger-0"
}

[ "$1" = deploy ] || await find_owner 1 2 3
"$1"
