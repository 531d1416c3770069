package e2e

import (
	"strings"
	"sync"
	"testing"
)

// signedTests holds the names of the tests that have called signChanges.
var signedTests sync.Map

// signChanges makes the clusters of a test and its subtests require operator signatures and pin the root key, like those
// that `colloid init` creates. The tests of the gate call it, unless their subject is a cluster that was set up by hand.
func signChanges(t *testing.T) { signedTests.Store(t.Name(), true) }

func isSigned(t *testing.T) bool {
	name, _, _ := strings.Cut(t.Name(), "/")
	_, isListed := signedTests.Load(name)
	return isListed
}
