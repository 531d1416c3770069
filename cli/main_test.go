package cli_test

import (
	"runtime/debug"
	"testing"
)

func TestMain(m *testing.M) {
	debug.SetGCPercent(400) // each of thousands of commands builds the whole command tree
	m.Run()
}
