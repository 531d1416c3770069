package security

import (
	"context"
	"errors"
	"maps"
	"slices"
	"strings"

	"colloid.net/cli/client"
	"colloid.net/cli/exit"
	"colloid.net/cli/output"
	"colloid.net/internal/audit"
	"colloid.net/internal/canonjson"
)

// RootShell runs a script as root on one host, and returns its output.
type RootShell func(ctx context.Context, input, script string, arguments ...string) (string, error)

// HostShells logs in to the hosts of the selected cluster. It returns a shell for each by its name, and a message for each host that it
// cannot reach.
type HostShells func(ctx context.Context) (shells map[string]RootShell, unreachable []string, err error)

// verifyScript verifies a host's journals against the checkpoints on standard input. Only after a success is its last line the new checkpoints.
const verifyScript = `
checkpoints=$(mktemp)
trap 'rm -f "$checkpoints"' EXIT
cat >"$checkpoints"
if colloid cluster audit verify --against "$checkpoints" --save "$checkpoints" -- "$@" 2>&1; then cat "$checkpoints"; else echo; fi
`

// checkpoints has the checkpoint of each helper's journal on one host.
type checkpoints map[string]*audit.Checkpoint

// verifyHosts is verifyJournals for all hosts. Its files have the checkpoints of each host.
func verifyHosts(ctx context.Context, a *client.App, logIn HostShells, helpers []string, against, save string) error {
	byHost := map[string]checkpoints{}
	if against != "" {
		if err := readDocument(against, &byHost); err != nil {
			return err
		}
	}

	shells, problems, err := logIn(ctx)
	if err != nil {
		return err
	}

	for _, host := range slices.Sorted(maps.Keys(shells)) {
		if byHost[host] == nil && against != "" {
			a.Talk("warning: %s has no checkpoints of %s, so a rewritten journal of that host would pass", against, host)
		}

		found, err := verifyHost(ctx, a, host, shells[host], helpers, byHost[host])
		if err != nil {
			problems = append(problems, host+": "+err.Error())
		}
		byHost[host] = found
	}

	if len(problems) > 0 {
		return &exit.Error{Code: exit.Failed, Lines: output.Group(problems...)}
	}
	if save == "" {
		return nil
	}
	return writeDocument(save, byHost)
}

func verifyHost(ctx context.Context, a *client.App, host string, run RootShell, helpers []string, earlier checkpoints) (checkpoints, error) {
	if earlier == nil {
		earlier = checkpoints{}
	}
	input, err := canonjson.Marshal(earlier)
	if err != nil {
		return nil, err
	}

	text, err := run(ctx, string(input), verifyScript, helpers...)
	if err != nil {
		return nil, err
	}

	lines := strings.Split(strings.TrimSuffix(text, "\n"), "\n")
	report, last := lines[:len(lines)-1], lines[len(lines)-1]
	for _, line := range report {
		a.Data("%s: %s", host, output.Printable(line))
	}

	var found checkpoints
	if canonjson.Unmarshal([]byte(last), &found) != nil {
		return nil, errors.New("its journals have failed verification")
	}
	return found, nil
}
