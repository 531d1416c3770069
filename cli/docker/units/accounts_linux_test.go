package units

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"colloid.net/cli/asroot"
)

func TestUnitsOfAccountsAreFound(t *testing.T) {
	// Only the manager of one account answers.
	programs := t.TempDir()
	script := "#!/bin/sh\ncase \"$*\" in\n*XDG_RUNTIME_DIR=/run/user/54321\\ *--reuid=54321\\ *systemctl\\ --user\\ show*) echo '" +
		show("WorkingDirectory=!/home/anna | SubState=running | ExecStart=docker compose -p shop up") + "';;\n*) exit 1;;\nesac\n"
	if err := os.WriteFile(filepath.Join(programs, "env"), []byte(script), 0o755); err != nil {
		t.Fatal(err)
	}
	t.Setenv("PATH", programs)

	const system = "Id=user@54320.service\nActiveState=active\n\nActiveState=active\nId=user@54321.service\n\n" +
		"Id=user@54322.service\nActiveState=inactive\n\nId=user-runtime-dir@54321.service\nActiveState=active\n"
	var failures []error
	all := ofAccounts(t.Context(), &asroot.Runner{IsRoot: true}, system, func(err error) { failures = append(failures, err) })

	if len(all) != 1 || all[0].Account != "54321" || all[0].In("shop", programs).Foreground() == nil {
		t.Errorf("got %+v", all)
	}
	if len(failures) != 1 || !strings.Contains(failures[0].Error(), "54320") {
		t.Errorf("got the failures %v", failures)
	}
}
