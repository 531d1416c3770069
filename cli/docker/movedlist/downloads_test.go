package movedlist

import (
	"os"
	"os/exec"
	"strings"
	"testing"

	"colloid.net/cli/docker/engine"
)

// linksWithLocal returns the links of a host with dpkg, whose CLI prints the name by which it was called.
func linksWithLocal(t *testing.T) (links Links, top string) {
	top = t.TempDir()
	write(t, top+"/colloid", "#!/bin/sh\necho \"Colloid as ${0##*/} $*\"")
	write(t, top+"/bin/docker", "docker")
	check(t, os.Mkdir(top+"/local", 0o755))
	return Links{directory: top + "/bin", local: top + "/local", names: Names, path: []string{top + "/local", top + "/bin"}}, top
}

func TestADownloadedComposeReachesTheLink(t *testing.T) {
	links, top := linksWithLocal(t)
	const program = "#!/usr/bin/python3\n"
	download := top + "/local/docker-compose"
	write(t, download, program)
	check(t, os.Symlink(download, top+"/bin/docker-compose")) // as Docker's instructions advise

	securePath := strings.Join(links.path, ":")
	check(t, links.checkSudoPath("docker-compose", securePath))
	if plan := links.Describe(); strings.Contains(strings.Join(plan, ""), "hides") || !strings.Contains(plan[0], download) {
		t.Errorf("the plan is %q", plan)
	}

	for range 2 {
		check(t, links.Install(top+"/colloid"))
	}
	if output, err := exec.Command(download, "stop", "web").Output(); string(output) != "Colloid as docker-compose stop web\n" {
		t.Errorf("the downloaded program printed %q, %v", output, err)
	}
	for _, path := range []string{securePath, top + "/bin:" + top + "/local"} {
		if got, err := engine.Program("docker-compose", variables(map[string]string{"PATH": path})); got != download+".distrib" {
			t.Errorf("with the PATH %s, Docker's program is %s, %v", path, got, err)
		}
	}

	// The next download leaves the CLI alone, and needs a new forwarder.
	write(t, download, program+"# newer")
	if cli, _ := os.ReadFile(top + "/colloid"); !strings.Contains(string(cli), "Colloid") || links.AreComplete() || !links.AreInstalled() {
		t.Errorf("after a download, the CLI is %q, and the links are complete: %t", cli, links.AreComplete())
	}
	check(t, links.Install(top+"/colloid"))

	_, err := links.Remove()
	check(t, err)
	entries, _ := os.ReadDir(top + "/local")
	if text, _ := os.ReadFile(top + "/bin/docker-compose"); string(text) != program+"# newer" || len(entries) != 1 {
		t.Errorf("docker-compose is %q, and the directory of downloads has %v", text, entries)
	}
}

func TestWrappersAndTheOperatorsLinksStay(t *testing.T) {
	links, top := linksWithLocal(t)
	const wrapper = "#!/usr/bin/env bash\nexec docker compose --compatibility \"$@\""
	write(t, top+"/local/docker-compose", wrapper)
	check(t, os.Symlink("../bin/docker", top+"/local/docker"))

	check(t, links.Install(top+"/colloid"))
	_, err := links.Remove()
	check(t, err)

	text, _ := os.ReadFile(top + "/local/docker-compose")
	if target, _ := os.Readlink(top + "/local/docker"); string(text) != wrapper || target != "../bin/docker" || len(links.downloads()) > 0 {
		t.Errorf("docker-compose is %q, docker leads to %q, and the downloads are %q", text, target, links.downloads())
	}
}

func TestSudoMustFindEachLink(t *testing.T) {
	links, top := linksWithLocal(t)
	write(t, top+"/sbin/docker-compose", "compose")

	securePath := top + "/sbin:" + top + "/bin"
	check(t, links.checkSudoPath("docker", securePath))
	if err := links.checkSudoPath("docker-compose", securePath); err == nil || !strings.Contains(err.Error(), "`sudo docker-compose` would run "+top+"/sbin") {
		t.Errorf("got %v", err)
	}
}
