# Builds the disk image $3 in the directory $1: Debian 12 for the architecture $4, with the kernel that is unpacked in $2.
# /root holds the Colloid packages in the format $5, a container image and a Wasm module. For rpm, it also holds a second
# version to upgrade to, and $6 lists more Debian packages, each after a comma.
work=$1 kernel=$2 disk=$(realpath "$3") arch=$4 format=$5 root=$1/root
packages=systemd,systemd-sysv,dbus,udev,kmod,iproute2,procps,nftables,bpftool,e2fsprogs$6

unpack_amd64() {
	base=${kernel%/*}/debian-$(echo $packages | cksum | cut -d' ' -f1).tar
	if [ ! -e "$base" ]; then
		mmdebstrap --quiet --variant=apt --include=$packages --format=tar bookworm "$base.new"
		mv "$base.new" "$base"
	fi
	mkdir "$root"
	tar -xf "$base" -C "$root"
	cp -a "$kernel/lib/modules" "$root/usr/lib/"
	chroot "$root" depmod "${kernel##*/}"
	ln -s /lib/systemd/systemd "$root/main"
	install "$(command -v busybox)" "$root/usr/bin"
}

# arm64.sh has unpacked the whole system with the kernel. Only the guest can run its depmod.
unpack_arm64() {
	cp -a "$kernel" "$root"
	printf '#!/bin/sh\n/sbin/depmod\nexec /lib/systemd/systemd\n' >"$root/main"
	chmod 755 "$root/main"
}

# imitate_fedora gives install.sh and the scriptlets what they find on a system that rpm manages: bash as sh, none of
# Debian's tools, a database that satisfies the package's requirements, and firewalld.
imitate_fedora() {
	ln -sf bash "$root/usr/bin/sh"
	rm "$root/usr/bin/apt-get" "$root/usr/bin/deb-systemd-invoke"
	mkdir -p "$root/etc/rpm"
	echo '%_dbpath /var/lib/rpm' >"$root/etc/rpm/macros"
	printf '%s\n' 'Name: base' 'Version: 1' 'Release: 1' 'Summary: Debian' 'License: none' \
		'Provides: /bin/sh, systemd = 252, e2fsprogs' %description %files >"$work/base.spec"
	rpmbuild --quiet -bb --define "_topdir $work/rpmbuild" "$work/base.spec"
	cp "$work"/rpmbuild/RPMS/*/base-*.rpm "$root/root/base.rpm"
	chroot "$root" rpm --install /root/base.rpm
	echo '%_pkgverify_level all' >>"$root/etc/rpm/macros" # demand signatures, as Fedora 45 does
	sed -i 's|</zone>|<port port="23" protocol="tcp"/>&|' "$root/usr/lib/firewalld/zones/public.xml" # the root shell
}

"unpack_$arch"
if [ "$format" = rpm ]; then imitate_fedora; fi
FORMATS=$format packaging/build 0.0.1 "$root/root/v1" "$arch"
if [ "$format" = rpm ]; then FORMATS=$format packaging/build 0.0.2 "$root/root/v2" "$arch"; fi
wat2wasm test/vm/module.wat -o "$root/root/module.wasm"

cd "$root"
rm -f etc/hostname
echo 'nameserver 192.168.77.254' >etc/resolv.conf
for n in 1 2 3; do
	printf '[Match]\nMACAddress=52:54:00:00:00:0%s\nName=eth0\n[Network]\nAddress=192.168.77.%s/24\nIPv6AcceptRA=no\n' \
		$n $n >etc/systemd/network/$n.network
done
printf '[Socket]\nListenStream=23\nAccept=yes\n[Install]\nWantedBy=sockets.target\n' >etc/systemd/system/shell.socket
printf '[Service]\nExecStart=-/bin/sh\nStandardInput=socket\n' >etc/systemd/system/shell@.service
systemctl --root=. enable shell.socket systemd-networkd
systemctl --root=. mask timers.target getty.target ldconfig.service systemd-hwdb-update.service \
	systemd-journal-catalog-update.service systemd-logind.service

install -D usr/bin/busybox "$work/layer/bin/busybox"
cd "$work"
for applet in $(busybox --list | grep -vx busybox); do ln -s busybox "layer/bin/$applet"; done
tar -cf layer.tar -C layer bin
printf '{"os":"linux","architecture":"%s","config":{},"rootfs":{"type":"layers","diff_ids":["sha256:%s"]}}' \
	"$arch" "$(sha256sum <layer.tar | cut -c-64)" >config.json
echo '[{"Config":"config.json","RepoTags":["localhost/box:1"],"Layers":["layer.tar"]}]' >manifest.json
tar -cf "$root/root/box.tar" manifest.json config.json layer.tar

mke2fs -q -t ext4 -O quota,project -E quotatype=prjquota -I 256 -d "$root" disk.new 6G
mv disk.new "$disk"
