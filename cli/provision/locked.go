package provision

import (
	"errors"
	"fmt"
)

// diskScript prints the facts for checkDisk. It needs no privileges. systemd keeps a file for each question that awaits an
// answer; see https://systemd.io/PASSWORD_AGENTS.
const diskScript = `
for directory in /etc/colloid /var/lib/colloid; do
	if findmnt --fstab -M $directory >/dev/null 2>&1 && ! findmnt -M $directory >/dev/null; then echo "unmounted=$directory"; fi
done
if grep -qs '^Id=cryptsetup:' /run/systemd/ask-password/ask.*; then echo asks_passphrase=yes; fi
`

// checkDisk returns an error if the disk with Colloid's directories is not mounted. Such a host looks like a new one, and any
// secret that is written to it would land on the unencrypted disk below.
func (m *machine) checkDisk(facts map[string]string) error {
	if facts["unmounted"] == "" {
		return nil
	}
	if facts["asks_passphrase"] == "" {
		return fmt.Errorf("%.20q is listed in /etc/fstab, but is not mounted", facts["unmounted"])
	}

	unlock := "systemctl start colloid.target"
	if m.facts["uid"] != "0" {
		unlock = "sudo " + unlock
	}
	return errors.New("the host waits for the passphrase of its disk\n" +
		"  To enter the passphrase, log in to the host and run `" + unlock + "`.")
}
