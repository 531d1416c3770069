package archtest

import (
	"runtime/debug"
	"testing"
)

func TestMain(m *testing.M) {
	debug.SetGCPercent(400) // each check of a command line builds the whole command tree
	m.Run()
}
