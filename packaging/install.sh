#!/bin/sh
# Usage: install.sh [--controld] [--key FILE] [DIRECTORY|HTTPS-URL [deb|rpm|tar.gz]]
#
# Installs, upgrades or downgrades Colloid, after verifying the signature of SHA256SUMS and the package's checksum.
# --key names the OpenSSH public key that must have signed the release, in place of the key below.
# --controld adds the optional control plane. Once installed, it is upgraded with the rest.
set -eu

# packaging/sign fills in the release's public key. Without any key, only the checksums are verified.
release_key=''
# It also fills in where the release is published, which is the default source.
release_url=''
# And its version. An older release has a valid signature too, so without this a mirror could serve one with known flaws.
release_version=''
# `colloid cells upgrade` reads the release's format here.
# shellcheck disable=SC2034
release_format=4

fail() {
	echo "install.sh: $*" >&2
	exit 1
}

has() { command -v "$1" >/dev/null; }

usage() { fail "usage: install.sh [--controld] [--key FILE] [DIRECTORY|HTTPS-URL [deb|rpm|tar.gz]]"; }

# A redirect to HTTP would let the network replace unsigned packages, or serve an older release.
fetch_https() {
	if has curl; then
		curl -fsSL --proto-redir =https "$1"
	else
		# wget cannot limit redirects to HTTPS.
		wget -qO- --max-redirect=0 "$1" || fail "cannot fetch $1 with wget, which may follow no redirect: install curl"
	fi
}

# fetch NAME [COPY] copies a file of the release to the work directory.
fetch() {
	case $source in
	https://*) fetch_https "$source/$1" ;;
	*) cat "$source/$1" ;;
	esac >"$work/${2:-$1}"
}

# read_key FILE sets release_key to the type and the key, without the comment.
read_key() {
	release_key=$(awk '$1 ~ /^(ssh|ecdsa|sk)-/ && NF >= 2 { print $1, $2; exit }' <"$1") || fail "cannot read $1"
	[ -n "$release_key" ] || fail "$1 is not an OpenSSH public key"
}

verify_signature() {
	if [ -z "$release_key" ]; then
		echo "install.sh: warning: no signature is verified, because this script has no key and --key was not given" >&2
		return
	fi
	has ssh-keygen || fail "cannot verify the signature without ssh-keygen: install the OpenSSH client"
	fetch SHA256SUMS.sig || fail "cannot fetch the signature $source/SHA256SUMS.sig; nothing was installed"
	echo "colloid $release_key" >"$work/signers"
	ssh-keygen -Y verify -f "$work/signers" -I colloid -n colloid-release -s "$work/SHA256SUMS.sig" <"$work/SHA256SUMS" ||
		fail "SHA256SUMS has no valid signature by the key $release_key; nothing was installed"
}

# check_dependencies PACKAGE fails unless the host has what a .deb depends on. dpkg checks that only after unpacking, and
# apt then refuses to work until the package is removed.
check_dependencies() {
	dpkg-deb --field "$1" Depends | tr , '\n' | tr -d '()' | while read -r name relation wanted; do
		[ -n "$name" ] || continue
		version=$(dpkg-query -W -f '${db:Status-Status} ${Version}' "$name" 2>/dev/null |
			awk '$1 != "not-installed" && $1 != "config-files" { print $2 }')
		[ -n "$version" ] || fail "the package needs $name: install it with apt-get; nothing was installed"
		[ -z "$relation" ] || dpkg --compare-versions "$version" "$relation" "$wanted" ||
			fail "the package needs $name $relation $wanted, but this host has $version; nothing was installed"
	done
}

install_archive() {
	rm -rf usr etc scripts
	tar -xzf "$1"
	[ ! -e scripts/preinstall ] || sh scripts/preinstall
	find usr etc -type f | while read -r file; do
		case $file in etc/*) [ ! -e "/$file" ] || continue ;; esac
		install -Dm "$(stat -c %a "$file")" "$file" "/$file.new"
		mv "/$file.new" "/$file"
	done
	if has systemctl; then sh scripts/postinstall; else echo "systemd was not found: run colloid to start the cell."; fi
}

main() {
	names=colloid
	if [ -e /usr/lib/systemd/system/colloid-controld.service ]; then names="colloid colloid-controld"; fi
	while [ $# -gt 0 ]; do
		case $1 in
		--controld) names="colloid colloid-controld" ;;
		--key)
			[ $# -gt 1 ] || usage
			shift
			read_key "$1"
			;;
		-*) usage ;;
		*) break ;;
		esac
		shift
	done
	if [ $# = 0 ] && [ -n "$release_url" ]; then set -- "$release_url"; fi
	[ $# = 1 ] || [ $# = 2 ] || usage
	source=${1%/}
	case $source in
	https://*) ;;
	*://*) fail "refusing to install from $source: use an https:// URL or a directory" ;;
	esac
	[ "$(id -u)" = 0 ] || fail "run it as root"
	case $(uname -m) in
	x86_64) arch=amd64 ;;
	aarch64) arch=arm64 ;;
	*) fail "there are no packages for $(uname -m)" ;;
	esac
	if has apt-get; then format=deb; elif has rpm; then format=rpm; else format=tar.gz; fi
	format=${2:-$format}
	case $format in deb | rpm | tar.gz) ;; *) usage ;; esac

	umask 022
	work=$(mktemp -d)
	trap 'rm -rf "$work"' EXIT
	trap 'exit 1' HUP INT TERM # dash runs no EXIT trap when a signal kills it
	fetch SHA256SUMS || fail "cannot fetch $source/SHA256SUMS"
	verify_signature
	set --
	for name in $names; do
		line=$(grep -E "^[0-9a-f]{64}  ${name}_[0-9A-Za-z.+~]+_$arch\.$format\$" "$work/SHA256SUMS") ||
			fail "$source has no $format package of $name for $arch"
		package=${line##* }
		[ -z "$release_version" ] || [ "$package" = "${name}_${release_version}_$arch.$format" ] ||
			fail "this script installs Colloid $release_version, but $source has $package; nothing was installed.
To install that version on purpose, use the install.sh of its own release."
		# GitHub replaces the tilde of a release candidate's name with a dot.
		fetch "$package" || fetch "$(echo "$package" | tr '~' .)" "$package" || fail "cannot fetch $source/$package"
		(cd "$work" && echo "$line" | sha256sum -c) >/dev/null 2>&1 ||
			fail "checksum mismatch for $package; nothing was installed"
		set -- "$@" "$package"
	done
	is_new=yes
	[ ! -e /var/lib/colloid/.installed ] || is_new=
	cd "$work"
	case $format in
	deb)
		check_dependencies "$1"
		dpkg --force-confdef --force-confold -i "$@"
		;;
	# The release is signed as a whole, which was verified above. rpm 6 would also demand an OpenPGP signature in each package.
	rpm) rpm -U --nosignature --oldpackage --replacepkgs "$@" ;;
	*) for package; do install_archive "$package"; done ;;
	esac
	echo "Installed $*."
	[ -z "$is_new" ] || echo "If this is your first host, set it up with: colloid init localhost
To add it to a cluster, run this on the machine that has the cluster's keys: colloid cells add root@HOST"
}

main "$@"
