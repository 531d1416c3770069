#!/bin/sh
# Usage: package.sh SOURCE BINARIES VERSION DIRECTORY [REPLACEMENTS]
# Builds a signed release with the real installer, scripts and configuration, and a .deb of binaries that are already built.
set -eu
source=$1 binaries=$2 version=$3 out=$4 root=$4/root
architecture=$(dpkg --print-architecture)
install -D "$binaries/colloid" "$root/usr/bin/colloid"
install -D "$binaries/meshd" "$root/usr/lib/colloid/meshd"
for name in runnerd runnerd-shim bpfd gwd volumed blockd edged mountd backup notifyd; do install "$binaries/$name" "$root/usr/lib/colloid"; done
[ $# = 4 ] || install "$5"/* "$root/usr/lib/colloid"
install -Dm644 -t "$root/etc/colloid" "$source"/packaging/etc/*
rm "$root/etc/colloid/controld.policy" # belongs to another package
install -Dm644 "$source/systemd/sysusers.conf" "$root/usr/lib/sysusers.d/colloid.conf"
install -Dm644 "$source/systemd/tmpfiles.conf" "$root/usr/lib/tmpfiles.d/colloid.conf"
install -D "$source/packaging/scripts/postinstall" "$root/DEBIAN/postinst"
(cd "$root" && ls -d etc/colloid/* | sed 's|^|/|') >"$root/DEBIAN/conffiles"
printf 'Package: colloid\nVersion: %s\nArchitecture: %s\nMaintainer: test\nDescription: test\n' \
	"$version" "$architecture" >"$root/DEBIAN/control"
dpkg-deb -Znone --build "$root" "$out/colloid_${version}_$architecture.deb" >/dev/null
rm -r "$root"
ssh-keygen -q -t ed25519 -N '' -f "$out.key"
"$source/packaging/sign" "$out.key" "$out" >/dev/null
