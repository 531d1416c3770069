package hostsetup

import (
	"strings"

	"colloid.net/cli/client"
	"colloid.net/cli/docker/movedlist"
	"colloid.net/ipc/api"
)

// RaiseOutdated adds an alarm while this host has a deployed project for which `colloid moved update` has work.
func RaiseOutdated(s *client.Session, status *api.Status) {
	list, _ := movedlist.Read(s.App.Variable) // the commands that need the list report its errors
	if len(list) == 0 {
		return
	}
	if cell, _, _ := s.LocalCell(); cell == "" {
		return
	}

	registers, err := s.ReadAll()
	if err != nil {
		return
	}

	deployed, isLinked := DeployedIn(s.App, registers), IsLinked(s.App)
	var older, keyless []string
	for _, p := range list {
		switch {
		case len(deployed.Workloads(p.Name)) == 0:
		case p.Format < movedlist.Current:
			older = append(older, p.Name)
		case isLinked && deployed.LacksKey(p.Name):
			keyless = append(keyless, p.Name)
		}
	}

	const hint = "As an admin, run `colloid moved update` on this host."
	if len(older) > 0 {
		text := "an earlier version has moved " + strings.Join(older, ", ") + " from Docker, so paths of this host may have old data, and edits reach no container"
		status.Raise(api.AlarmMoveOutdated.Warning(text, hint).ForItem("format"))
	}
	if len(keyless) > 0 {
		text := "the key of this host's docker command cannot deploy " + strings.Join(keyless, ", ")
		status.Raise(api.AlarmMoveOutdated.Warning(text, hint).ForItem("key"))
	}
}
