package workloads

import (
	"strings"
	"testing"

	"colloid.net/cli/client"
	"colloid.net/internal/workload"
)

func TestRunSaysThatResultsMissTheLocalDirectory(t *testing.T) {
	job := desiredOf(t, "stateful report { volume out /out }")[0]
	job.sources = map[string]workload.Fill{"out": {Directory: "./out"}}

	var messages strings.Builder
	warnOfDataDirectories(&client.App{Environment: client.Environment{Errors: &messages}}, job)
	if got := messages.String(); !strings.Contains(got, "do not appear in ./out") || !strings.Contains(got, "colloid volumes export") {
		t.Errorf("got %q", got)
	}
}
