# The steps of test/vm/stock that follow docs/guides/encryption.md on host1. Run them with `make vm SUITE=encrypted`.

passphrase='open the disk'
volume_marker=marker-in-the-volume
backup_password=password-of-the-backups
plain_marker=marker-on-the-system-disk

# recipe HEADING prints the commands in a section of the guide.
recipe() {
	sed -n "/^## $1\$/,/^\`\`\`\$/p" "$here/../../docs/guides/encryption.md" | sed '1,/^```sh$/d; $d; s|/dev/sdb|/dev/vdb|'
}

# follow COMMANDS runs commands of the guide on the host, and types the passphrase. The image has the packages already, and an
# emulated CPU needs a cheaper key derivation.
follow() {
	on 1 "apt-get() { dpkg -s \"\${@:2}\" >/dev/null; }
		clevis() { echo '$passphrase' | command clevis \"\$@\"; }
		cryptsetup() {
			[ \$1 != luksFormat ] || set -- \"\$@\" --pbkdf pbkdf2 --pbkdf-force-iterations 1000
			echo '$passphrase' | command cryptsetup \"\$@\"
		}
		$1"
}

step_encrypt() { follow "$(recipe 'Prepare the disk')"; }

step_secrets() {
	on 1 "echo $plain_marker >marker; install -d -o colloid-backup /var/backups/colloid"
	eventually request 1 "journal/$volume_marker" -X POST
	echo "$volume_marker" >>"$work/acknowledged"

	colloid cluster policy add backup 'destination /var/backups/colloid' "password $backup_password" --yes
	eventually colloid backups now
	on 1 'colloid doctor | grep -x "ok  *dm-crypt  *state: encrypted; policy: encrypted; swap: none"'
}

# reboot_and COMMAND... reboots the host, checks it while its disk is locked, and runs a command that unlocks the disk.
# `colloid cells reboot` succeeds only if the same cell returns.
reboot_and() {
	local reboot
	: >"$work/reboot"
	colloid cells reboot --yes --timeout 60m > >(tee "$work/reboot") 2>&1 &
	reboot=$!
	eventually grep 'waits for the passphrase' "$work/reboot"

	if on 1 'pgrep -af "^/usr/(lib|bin)/colloid(/| service)"'; then fail "a daemon runs while the disk is locked"; fi
	[[ $(colloid cells reboot --dry-run 2>&1) == *'waits for the passphrase'* ]] || fail "the locked host is taken for a new one"
	on 1 'test -z "$(find /var/lib/colloid /etc/colloid -mindepth 1)"'

	"$@"
	wait "$reboot"
	check_writes
	on 1 'systemctl is-system-running --wait; systemctl is-active colloid-backup.path'
}

# type_passphrases answers each prompt on its input. By default, systemd would give up after these three mistakes.
type_passphrases() {
	local answer text
	for answer in wrong wrong wrong "$passphrase"; do
		text=
		until [[ $text == *passphrase* ]]; do read -rd : -t $((300 * SLOWDOWN)) text || fail "no prompt for the passphrase"; done
		sleep "$SLOWDOWN"
		echo "$answer"
	done
	cat >/dev/null
}

unlock_over_ssh() {
	local screen=$work/home/screen
	[ -p "$screen" ] || mkfifo "$screen"
	type_passphrases <"$screen" | laptop $(recipe 'Unlock with a passphrase' | sed 's/ -t / -tt /') >"$screen"
	on 1 'systemctl is-active colloid-meshd'
}

# The disk stays locked for longer than systemd's default timeout of 90 s.
unlock_late() {
	eventually on 1 'test "$(cut -d. -f1 /proc/uptime)" -gt 120'
	unlock_over_ssh
}

step_passphrase() { reboot_and unlock_late; }

# with_tang COMMAND... runs a command while the laptop serves as the Tang server.
with_tang() {
	nsenter --net="/run/netns/$namespace" socat TCP-LISTEN:80,reuseaddr,fork EXEC:"/usr/libexec/tangd $work/tang" 2>/dev/null &
	local server=$!
	eventually laptop curl -fsS http://localhost/adv
	"$@"
	kill "$server"
}

bind_to_tang() {
	follow "$(recipe 'Unlock automatically' | sed "s/tang.example.com/$subnet.254/; s/THUMBPRINT/$(laptop tang-show-keys)/")"
}

step_bind() {
	hash socat tang-show-keys || fail "needs the Debian packages socat and tang-common"
	mkdir -p "$work/tang"
	with_tang bind_to_tang
}

# Tang comes up after the host, as it may after a power cut.
step_tang() { reboot_and with_tang eventually on 1 'mountpoint /etc/colloid'; }

# An emulated CPU would need very long to decrypt the whole device, so debugfs reads only the blocks of one file from it.
step_stolen_disks() {
	local secret
	for secret in "$volume_marker" "$backup_password"; do
		on 1 "cd /var/lib/colloid; sync; file=\$(grep -rlF $secret etc volumed blockd | head -n 1)
			debugfs -R \"cat \$file\" /dev/mapper/colloid | grep -qF $secret" || fail "$secret is not on the unlocked device"
	done

	on 1 'systemctl poweroff' || true
	eventually is_off 1
	LC_ALL=C grep -qF "$plain_marker" "$work/disk1" || fail "the search misses text on an unencrypted disk"
	if LC_ALL=C grep -lF -e "$volume_marker" -e "$backup_password" "$work"/{disk1,spare1}; then fail "these images have a secret"; fi
}
