# Unpacks Debian 12 for arm64, with its kernel, into the new directory $1.
#
# This host cannot run arm64 programs, and an emulated dpkg would need many minutes. So Debian's packages are only
# extracted, and the second half of this script does what their maintainer scripts would have done.
root=$1.new
rm -rf --one-file-system "$root"
mkdir -p "$root"
packages=systemd,systemd-sysv,dbus,udev,kmod,iproute2,procps,nftables,bpftool,e2fsprogs,apt,mawk,busybox-static
mmdebstrap --quiet --arch=arm64 --variant=extract --skip=check/qemu,cleanup \
	--include='?essential' --include=$packages,linux-image-cloud-arm64 \
	--setup-hook='for name in bin sbin lib; do mkdir -p "$1/usr/$name"; ln -s usr/$name "$1/$name"; done' \
	bookworm "$root"

cd "$root"
for package in var/cache/apt/archives/*.deb; do
	printf '%s\nStatus: install ok installed\n\n' "$(dpkg-deb --field "$package")"
done >var/lib/dpkg/status
dpkg-query --admindir=var/lib/dpkg --show --showformat='var/lib/dpkg/info/${Package}.list\n' | xargs touch
rm -r var/cache/apt var/lib/apt
cp usr/share/base-passwd/passwd.master etc/passwd
cp usr/share/base-passwd/group.master etc/group
cp usr/share/libc-bin/nsswitch.conf etc
systemd-sysusers --root="$root"
ln -s mawk usr/bin/awk
touch etc/machine-id # without the file, systemd asks questions at the first boot
mv "$root" "$1"
