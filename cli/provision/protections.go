package provision

import (
	"slices"

	"colloid.net/cli/client"
	"colloid.net/cli/volumes"
	"colloid.net/ipc/api"
)

// protections maps a policy file to the protection that a host provides while the file has the keyword.
var protections = map[string]struct{ name, keyword string }{
	"backup.policy":  {api.ProtectionBackups, "destination"},
	"notifyd.policy": {api.ProtectionNotifications, "webhook"},
}

// endedProtection returns the protection that the host stops providing with the changes to f, or "".
func (f *file) endedProtection() string {
	protection, found := protections[f.name]
	if !found {
		return ""
	}

	provides := func(text string) bool {
		statements, _ := parseStatements(f.name, text) // an invalid file provides nothing
		return slices.ContainsFunc(statements, func(s statement) bool { return s.startsWith(protection.keyword) })
	}
	if provides(f.old) && !provides(f.text) {
		return protection.name
	}

	return ""
}

// askToWrite is like ask, but a change that ends a protection needs a confirmation even in a script.
func (c *consent) askToWrite(a *client.App, changed []*file) (bool, error) {
	for _, f := range changed {
		protection := f.endedProtection()
		if protection == "" {
			continue
		}

		a.Talk("warning: this ends %s on these hosts", protection)
		if c.dryRun || c.yes {
			break
		}

		err := volumes.Confirm(a)
		return err == nil, err
	}

	return c.ask(a)
}
