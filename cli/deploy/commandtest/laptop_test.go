package commandtest

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"colloid.net/cli/client"
	"colloid.net/cli/exit"
	"colloid.net/internal/trust/trusttest"
	"colloid.net/internal/workload"
	"colloid.net/test/clitest"
)

// registry is one that the CLI does not contact.
const registry = "127.0.0.1:1"

// laptop is an operator's machine, whose working directory is its own, with a signed cluster.
type laptop struct {
	*clitest.Cluster
	t    *testing.T
	home string
}

func newLaptop(t *testing.T) *laptop {
	l := &laptop{Cluster: clitest.NewRemote(t, clitest.NewState()), t: t, home: t.TempDir()}
	l.Runnerd.Volumes = nil
	t.Chdir(l.home)

	ids := map[string]string{}
	for _, host := range clitest.Hosts[:3] {
		ids[host] = clitest.CellID(host)
	}

	settings := map[string]any{"cluster": clitest.ClusterID, "root": trusttest.Key("root"), "cells": clitest.Hosts[:3], "ids": ids}
	text, _ := json.Marshal(map[string]any{"current": "default", "contexts": map[string]any{"default": settings}})
	l.write(".config/colloid/contexts.json", string(text))
	l.write("admin.key", clitest.KeyText("admin"))
	return l
}

func (l *laptop) write(name, text string) {
	l.t.Helper()
	if err := os.MkdirAll(filepath.Dir(name), 0o700); err != nil {
		l.t.Fatal(err)
	}
	if err := os.WriteFile(name, []byte(text), 0o600); err != nil {
		l.t.Fatal(err)
	}
}

func isCompose(text string) bool { return strings.HasPrefix(text, "name:") }

// run runs a command, and answers no question. The word FILE stands for a file with a text.
func (l *laptop) run(command, text string) clitest.Result {
	name := "app/shop.colloid"
	if isCompose(text) {
		name = "app/compose.yaml"
	}
	l.write(name, text)

	variables := map[string]string{"HOME": l.home, client.EnvironmentOperatorKey: "admin.key"}
	return l.RunRemotely(variables, "", strings.Fields(strings.ReplaceAll(command, "FILE", name))...)
}

func (l *laptop) must(command, text string) clitest.Result {
	l.t.Helper()
	r := l.run(command, text)
	if r.Exit != exit.OK {
		l.t.Fatalf("%s: %+v", command, r)
	}
	return r
}

// holdChanged stores a changed copy of a workload's value, as a concurrent operator would.
func (l *laptop) holdChanged(key string, spec *workload.Spec, change func(*workload.Spec)) {
	l.t.Helper()
	change(spec)
	value, err := workload.Encode(spec)
	if err != nil {
		l.t.Fatal(err)
	}
	l.HoldValue(key, value)
}

// tear puts a workload in conflict.
func (l *laptop) tear(key string) {
	l.holdChanged(key, l.Held(key), func(spec *workload.Spec) { spec.Priority++ })
}

// block returns a line of a native file. The name of the workload begins with that of its project.
func block(head, settings string) string {
	project, _, _ := strings.Cut(strings.Fields(head)[1], "-")
	return fmt.Sprintf("%s { project %s; image %s/postgres:1; %s }\n", head, project, registry, settings)
}

// service returns a Compose file with one service.
func service(name, settings string) string {
	return fmt.Sprintf("name: shop\nvolumes: {data: {}}\nservices:\n  %s: {image: '%s/postgres:1', %s}\n", name, registry, settings)
}
