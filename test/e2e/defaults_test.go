package e2e

import (
	"context"
	"regexp"
	"strings"
	"sync"
	"testing"

	"colloid.net/test/cluster"
)

// unsignedTests holds the names of the tests that have called withoutSignatures.
var unsignedTests sync.Map

// withoutSignatures makes the clusters of a test and its subtests start without a root key, like those that are set up by
// hand. All other clusters require operator signatures and pin the root key, like those that `colloid init` creates.
func withoutSignatures(t *testing.T, reason string) {
	t.Log("the cluster starts without signatures: " + reason)
	unsignedTests.Store(t.Name(), true)
}

// needsRootKey reports whether the fixture must give a new cluster a root key.
func needsRootKey(t *testing.T, options cluster.Options) bool {
	// Cells that are apart form no cluster yet, and a resumed cluster has its own key.
	if options.Apart || options.Resume {
		return false
	}

	name, _, _ := strings.Cut(t.Name(), "/")
	_, isUnsigned := unsignedTests.Load(name)
	return !isUnsigned
}

// serviceBlock matches the beginning of a service in a workload file.
var serviceBlock = regexp.MustCompile(`\b(spread|stateful) [\w-]+ \{`)

// shortenTimers gives the services of a workload file a short probation, unless the file sets a rule for updates. The
// default would cost ten seconds for each replica of an update. The tests of Compose files keep the default.
func shortenTimers(text string) string {
	if strings.Contains(text, "update ") {
		return text
	}
	return serviceBlock.ReplaceAllString(text, "$0 update min_ready=1s;")
}

// admit lets a cell with a new identity get work, as an admin does from another cell.
func (f *fixture) admit(joiner, from *cluster.Cell) {
	f.t.Helper()
	f.wait(joiner.Name+" to be admitted", func(ctx context.Context) error {
		status, err := joiner.Status(ctx)
		if err != nil {
			return err
		}

		shown, err := joiner.Command(ctx, "trust", "show")
		if err != nil {
			return err
		}

		key := regexp.MustCompile(status.Cell.ID + "[0-9a-f]{48}").FindString(shown)
		_, err = from.Command(ctx, "trust", "admit", key)
		return err
	})
}
