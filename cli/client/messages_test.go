package client

import (
	"strings"
	"testing"

	"colloid.net/cli/exit"
	"colloid.net/cli/output"
	"colloid.net/ipc/api"
)

func TestPausedDeploymentNamesTheHostTheCauseAndARemedy(t *testing.T) {
	const id = "00000000000000aa"

	for want, bundle := range map[string]*api.BundleStatus{
		"has not accepted": nil,
		"latest changes":   {Trusted: true, Fresh: true},
		"max_skew":         {Trusted: true, Skewed: true},
		"does not trust":   {Fresh: true},
		"max_age":          {Trusted: true},
	} {
		status := &api.Status{Control: bundle, Cells: []api.CellInfo{{ID: id, Hostname: "host1"}}}
		status.Cell.ID = id

		cause, remedy, _ := strings.Cut(pauseError(status).Error(), output.Detail)
		if !strings.HasPrefix(cause, "deployments are paused on host1: ") || !strings.Contains(cause, want) || remedy == "" {
			t.Errorf("%+v: got %q with the remedy %q", bundle, cause, remedy)
		}
	}
}

func TestRemedyOfADaemonKeepsItsOwnLine(t *testing.T) {
	refusal := &api.ReplyError{Errno: api.ErrorNoSpace, Text: "the disk is full\n  Free some space.\nforged\x1b"}

	var screen strings.Builder
	exit.Report(&screen, new(Session).Explain("spread.web", refusal))
	if want := "colloid: web: the disk is full\n  Free some space.?forged?\n"; screen.String() != want {
		t.Errorf("got %q, want %q", screen.String(), want)
	}
}
