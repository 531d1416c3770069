# Builds the disk image $1, from which every test host starts: a minimal Debian with systemd and sshd. On Debian, it uses this
# machine's apt sources, and has its release unless $3 names another. $2 lists further packages. The script runs in a mount
# namespace of its own.
image=$1 root=$1.root
umask 022

. /etc/os-release
keyring=/usr/share/keyrings/debian-archive-keyring.gpg
if [ "$ID" = debian ]; then
	release=$VERSION_CODENAME
	sources=$(apt-get indextargets --format "deb \$(REPO_URI) ${3:-\$(RELEASE)} main" \
		'Created-By: Packages' "Codename: $release" 'Origin: Debian' | sort -u)
elif [ -e $keyring ]; then
	release=bookworm
	sources= # mmdebstrap then uses its default mirror, and finds the keyring itself
else
	echo "the hosts run Debian, whose keys are missing: run apt-get install debian-archive-keyring" >&2
	exit 1
fi
if [ "$ID" = debian ] && [ -z "$sources" ]; then
	echo "apt knows no source of Debian $release: run apt-get update" >&2
	exit 1
fi

# The tree is in memory, so dpkg's many syncs cost nothing, and a failure leaves nothing behind.
mkdir -p "$root"
mount -t tmpfs -o mode=755 tmpfs "$root"
echo "$sources" | sed '/^$/d' | mmdebstrap --mode=root --variant=apt \
	--aptopt='Acquire::Retries "3"' --aptopt="// $(apt-config dump --format '%n%f "%v";' Acquire::http Acquire::https)" \
	--include=systemd,systemd-sysv,dbus,openssh-server,sudo,e2fsprogs,iproute2,procps,nftables,curl,restic${2:+,$2} \
	"${3:-$release}" "$root" ${sources:+-}
rm -rf "$root"/usr/share/doc/* "$root"/usr/share/locale/* "$root"/usr/share/man/* "$root/etc/apt/apt.conf.d/99mmdebstrap"

chroot "$root" useradd --create-home --password '*' admin
echo 'admin ALL=(ALL) NOPASSWD: ALL' >"$root/etc/sudoers.d/admin"
echo 'AuthorizedKeysFile .ssh/authorized_keys /etc/ssh/laptop.pub' >"$root/etc/ssh/sshd_config.d/laptop.conf"
: >"$root/etc/machine-id"

# These units would change the kernel that the hosts share with this machine, or need its devices.
systemctl --root="$root" mask systemd-sysctl.service systemd-binfmt.service systemd-modules-load.service \
	systemd-random-seed.service systemd-pstore.service systemd-remount-fs.service systemd-journald-audit.socket \
	proc-sys-fs-binfmt_misc.automount sys-kernel-config.mount sys-kernel-debug.mount sys-kernel-tracing.mount \
	sys-fs-fuse-connections.mount dev-hugepages.mount console-getty.service getty.target e2scrub_reap.service timers.target

rm -f "$image.new"
mke2fs -q -t ext4 -J size=32 -E lazy_itable_init,lazy_journal_init -d "$root" "$image.new" 20G
umount "$root"
rmdir "$root"
sync "$image.new"
mv "$image.new" "$image"
