#!/bin/sh
# Usage: boot.sh NAME DIRECTORY COMMAND...
# Turns a new mount and UTS namespace into a Debian host whose changes are kept in DIRECTORY, and runs COMMAND in it.
set -eu
name=$1 disk=$2 here=$(dirname "$0")
shift 2
echo "$name" >/proc/sys/kernel/hostname
for tree in usr etc var; do
	mkdir -p "$disk/$tree" "$disk/overlay-work/$tree"
	mount -t overlay -o "lowerdir=/$tree,upperdir=$disk/$tree,workdir=$disk/overlay-work/$tree" overlay "/$tree"
done
mount -t tmpfs -o mode=755 tmpfs /run
mkdir -p /run/sshd /var/lib/colloid "$disk/state"
chmod 711 "$disk/state"
mount --bind "$disk/state" /var/lib/colloid # image layers cannot be stored on an overlay
install "$here/systemctl" /usr/bin/systemctl
id admin >/dev/null 2>&1 || useradd --home-dir / --password '*' admin
echo 'admin ALL=(ALL) NOPASSWD: ALL' >/etc/sudoers.d/admin
echo "127.0.1.1 $name" >/run/hosts
mount --bind /run/hosts /etc/hosts
exec "$@"
