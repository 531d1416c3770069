# Builds the disk image $1 from a copy of the Debian image $2, and makes it behave like a current Ubuntu server that a provider has set up.
# The script runs in a mount namespace of its own.
image=$1 root=$1.root
umask 022

cp --remove-destination "$2" "$image.new"
mkdir -p "$root"
mount -o loop,noinit_itable "$image.new" "$root"
cd "$root"

# Ubuntu has the Rust versions of sudo and of the core utilities. Unlike Ubuntu's, this env would start systemd as its child.
rm usr/lib/cargo/bin/coreutils/env
for program in usr/lib/cargo/bin/coreutils/* usr/lib/cargo/bin/sudo; do
	[ ! -e "usr/bin/${program##*/}" ] || ln -sf "/$program" usr/bin
done
cat >etc/sudoers <<END
Defaults env_reset
Defaults secure_path="/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin:/snap/bin"
Defaults use_pty
root ALL=(ALL:ALL) ALL
@includedir /etc/sudoers.d
END
chmod 750 home/admin

# After each run of apt, Ubuntu's needrestart restarts services without a question.
echo "\$nrconf{restart} = 'a';" >etc/needrestart/conf.d/ubuntu.conf

# host_boot.sh tells systemd-resolved the provider's name server.
ln -sf ../run/systemd/resolve/stub-resolv.conf etc/resolv.conf

# This store is the default of a new Docker.
mkdir -p etc/docker
echo '{"features": {"containerd-snapshotter": true}}' >etc/docker/daemon.json

# The provider's private network is peered with others.
cat >etc/systemd/system/peering.service <<'END'
[Unit]
DefaultDependencies=no
Before=sysinit.target

[Service]
Type=oneshot
RemainAfterExit=yes
ExecStart=sh -c 'ip route replace 10.0.0.0/8 $$(ip route show default | cut -d" " -f2-5)'

[Install]
WantedBy=sysinit.target
END
systemctl --root=. enable peering.service

cd /
umount "$root"
rmdir "$root"
sync "$image.new"
mv "$image.new" "$image"
