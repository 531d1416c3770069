package workloads

import (
	"strings"
	"testing"

	"colloid.net/cli/client"
	"colloid.net/cli/plan"
	"colloid.net/internal/workload"
)

func TestRunSaysThatResultsMissTheLocalDirectory(t *testing.T) {
	job := draft{Desired: plan.Desired{
		Key: "stateful.report", Spec: &workload.Spec{Volumes: []workload.Volume{{Name: "out", MountPath: "/out"}}},
		Sources: map[string]plan.Source{"out": {Fill: workload.Fill{Directory: "./out"}}},
	}}

	var messages strings.Builder
	warnOfDataDirectories(&client.App{Environment: client.Environment{Errors: &messages, Variable: func(string) string { return "" }}}, job)
	if got := messages.String(); !strings.Contains(got, "do not appear in ./out") || !strings.Contains(got, "colloid volumes export") {
		t.Errorf("got %q", got)
	}
}
