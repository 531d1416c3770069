package link

import (
	"context"
	"io"
	"strings"
	"testing"
	"time"

	"colloid.net/cli/client"
	"colloid.net/cli/docker/units"
	"colloid.net/cli/exit"
)

// answer returns the exit status of a command line, and the runs of the CLI that it has caused.
func answer(t *testing.T, occasion units.Occasion, line string) (status int, runs []client.Environment) {
	variables := map[string]string{"HOME": t.TempDir()}
	routes := newRouter("/srv/album", variables)

	r := &runner{Environment: routes.environment, ctx: t.Context(), deadline: time.Now(), occasion: func() units.Occasion { return occasion }}
	r.Output, r.Errors = io.Discard, io.Discard
	r.Colloid = func(_ context.Context, _ []string, environment client.Environment) int {
		runs = append(runs, environment)
		return exit.OK
	}

	words := strings.Fields(line)
	for _, s := range routes.route(words[0], words[1:]) {
		status = max(status, exit.Report(io.Discard, s.run(r)))
	}
	return status, runs
}

func TestAnAutomaticCallEndsNoContainer(t *testing.T) {
	for _, line := range []string{
		"docker compose -p forge down", "docker compose -p album down -v -t 30", "docker-compose -p forge stop server", "docker compose -p forge kill",
		"docker compose -p forge rm -fv", "docker stop -t 5 forge album_db", "docker kill -s TERM forge", "docker container rm -f forge",
		"docker pause forge", "docker compose -p forge pause", "docker stop -s HUP forge",
	} {
		for _, occasion := range []units.Occasion{units.Restart, units.Shutdown} {
			if status, runs := answer(t, occasion, line); status != exit.OK || len(runs) > 0 {
				t.Errorf("%s exits with %d, and asks Colloid %d times", line, status, len(runs))
			}
		}
	}

	for line, occasion := range map[string]units.Occasion{
		"docker compose -p forge down": units.Deliberate, "docker stop forge": units.Deliberate, "docker compose -p forge up -d": units.Deliberate,
		"docker kill -s SIGUSR1 forge": units.Restart, "docker compose -p forge kill -s hup": units.Restart, "docker exec forge dump": units.Shutdown,
	} {
		if _, runs := answer(t, occasion, line); len(runs) != 1 || !runs[0].AutomaticUntil.IsZero() {
			t.Errorf("%s is no ordinary command", line)
		}
	}

	if _, runs := answer(t, units.Restart, "docker compose -p forge up -d"); len(runs) != 1 || runs[0].AutomaticUntil.IsZero() {
		t.Error("up is not automatic")
	}
}
