package main

import (
	"testing"

	"colloid.net/cmd/internal/daemontest"
)

func TestMain(m *testing.M) { daemontest.Main(m, main) }

func TestDaemonUsage(t *testing.T) { daemontest.CheckUsage(t) }
