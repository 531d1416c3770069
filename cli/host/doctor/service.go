package doctor

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"os/user"
	"strings"
	"syscall"

	"colloid.net/internal/cmdline"
)

// Readable returns an error if a file exists and the named user cannot read it. It returns nil if it cannot tell,
// because the caller is not root or the user does not exist.
func Readable(name, file string) error {
	account, err := user.Lookup(name)
	if _, missing := os.Stat(file); err != nil || missing != nil {
		return nil
	}

	var id syscall.Credential
	if _, err := fmt.Sscan(account.Uid+" "+account.Gid, &id.Uid, &id.Gid); err != nil {
		return nil
	}

	groups, _ := account.GroupIds()
	for _, group := range groups {
		var gid uint32
		if _, err := fmt.Sscan(group, &gid); err == nil {
			id.Groups = append(id.Groups, gid)
		}
	}

	test := exec.Command("test", "-r", file)
	test.SysProcAttr = &syscall.SysProcAttr{Credential: &id}
	if _, denied := errors.AsType[*exec.ExitError](test.Run()); denied {
		return fmt.Errorf("%s: user %s cannot read it; give group %[2]s access to the file and its directories", file, name)
	}

	return nil
}

// Units reports Colloid's systemd services that have failed or are waiting to be restarted after a failure.
func Units() []Finding {
	list, err := exec.Command("systemctl", "list-units", "--all", "--plain", "--no-legend", "colloid-*.service").Output()
	if err != nil {
		return []Finding{{"units", Warn, "systemctl list-units: " + err.Error(), "run `systemctl status 'colloid-*'`"}}
	}
	return unitFindings(string(list))
}

func unitFindings(list string) (findings []Finding) {
	for line := range strings.Lines(list) {
		var unit, load, active, sub string
		_, _ = fmt.Sscan(line, &unit, &load, &active, &sub) // a short line matches no case
		fix := "see `" + cmdline.Format("journalctl -e -u %s", unit) + "`, then run `systemctl start colloid.target`"
		switch {
		case load != "loaded":
		case active == "failed" || strings.HasPrefix(sub, "auto-restart"):
			findings = append(findings, Finding{"units", Fail, unit + " has failed", fix})
		case unit == "colloid-meshd.service" && active != "active":
			findings = append(findings, Finding{"units", Warn, unit + " is " + active, fix})
		}
	}

	return findings
}
