package provision

import (
	"slices"

	"colloid.net/cli/client"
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

// endedProtections describes the protections that hosts stop providing with the changes to their files.
func endedProtections(files []*file) (risks []string) {
	for _, f := range files {
		if protection := f.endedProtection(); protection != "" {
			risks = append(risks, "this ends "+protection+" on these hosts")
		}
	}
	return risks
}

// confirm reports whether to make the changes, and then prepares them.
func (c *consent) confirm(a *client.App, risks []string) (proceed bool, err error) {
	proceed, err = c.askWithRisks(a, risks)
	if !proceed || c.onceAgreed == nil {
		return proceed, err
	}

	err = c.onceAgreed()
	return err == nil, err
}

// askWithRisks is like ask, but a change that has risks needs a confirmation even in a script.
func (c *consent) askWithRisks(a *client.App, risks []string) (bool, error) {
	for _, line := range c.explanations {
		a.Talk("%s", line)
	}
	for _, risk := range slices.Compact(slices.Sorted(slices.Values(risks))) {
		a.Talk("warning: %s", risk)
	}
	if len(risks) == 0 || c.dryRun || c.yes {
		return c.ask(a)
	}
	if c.done != "" {
		return c.askAboutRest(a)
	}

	err := a.Confirm()
	return err == nil, err
}
