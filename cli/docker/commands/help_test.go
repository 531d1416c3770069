package commands_test

import (
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"colloid.net/cli/docker/commands"
	"colloid.net/internal/testenv"
)

// helpOf returns a function that asks a program of conda-forge for the help of a command.
func helpOf(t *testing.T, condaPackage, program string) func(command string) string {
	testenv.Full(t)
	cache, _ := os.UserCacheDir()
	path := filepath.Join(cache, "colloid/conda", condaPackage, "bin", program)
	if _, err := os.Stat(path); err != nil {
		t.Skipf("needs %s: run .ci/install .ci/packages-full", condaPackage)
	}

	return func(command string) string {
		run := exec.Command(path, append(strings.Fields(command), "--help")...)
		run.Env = []string{"HOME=" + t.TempDir(), "DOCKER_HOST=unix://" + t.TempDir() + "/absent"}
		text, err := run.Output()
		if err != nil {
			t.Fatalf("%s %s --help: %v", program, command, err)
		}
		return string(text)
	}
}

var (
	listedCommand = regexp.MustCompile(`(?m)^  ([a-z]+)\*? {2,}[A-Z]`)
	listedFlag    = regexp.MustCompile(`(?m)^  (?:-(\w), |    )--([\w-]+)( \S)?`)
	takesObject   = regexp.MustCompile(`(?m)^Usage:.*\b(CONTAINER|VOLUME)\b`)
)

func commandsIn(help string) (names []string) {
	for _, match := range listedCommand.FindAllStringSubmatch(help, -1) {
		names = append(names, match[1])
	}
	return names
}

// compare checks that the table has a command, and each flag in its help.
func compare(t *testing.T, name, help string) {
	c := commands.Find(name)
	if c == nil {
		t.Errorf("the table lacks %s", name)
		return
	}
	if c.Treatment != commands.Obeyed && len(c.Flags) == 0 {
		return
	}

	for _, match := range listedFlag.FindAllStringSubmatch(help, -1) {
		isSame := func(f commands.Flag) bool {
			return f.Shorthand == match[1] && f.Name == match[2] && f.TakesValue == (match[3] != "")
		}
		if match[2] != "help" && !slices.ContainsFunc(c.EachFlag(), isSame) {
			t.Errorf("%s: the table lacks %q", name, strings.TrimSpace(match[0]))
		}
	}
}

// expectOnly checks that the table has no command of a program but those that the help has.
func expectOnly(t *testing.T, isCompose bool, seen []string) {
	for _, c := range commands.All() {
		if strings.HasPrefix(c.Name, "compose") == isCompose && !slices.Contains(seen, c.Name) {
			t.Errorf("the help lacks %s", c.Name)
		}
	}
}

func TestTheTableHasAllOfCompose(t *testing.T) {
	help := helpOf(t, "docker-compose=5", "docker-compose")
	seen := []string{"compose"}
	compare(t, "compose", help(""))

	for _, name := range commandsIn(help("")) {
		seen = append(seen, "compose "+name)
		compare(t, "compose "+name, help(name))
	}
	expectOnly(t, true, seen)
}

func TestTheTableHasAllOfDockersCommandsForContainersAndVolumes(t *testing.T) {
	help := helpOf(t, "docker-cli=29", "docker")
	seen := []string{"docker"}
	compare(t, "docker", help(""))

	var visit func(command string)
	visit = func(command string) {
		text := help(command)
		if subcommands := commandsIn(text); len(subcommands) > 0 {
			for _, sub := range subcommands {
				visit(strings.TrimSpace(command + " " + sub))
			}
			return
		}

		// The usage of inspect and of events does not show that they take containers.
		group, _, _ := strings.Cut(command, " ")
		if takesObject.MatchString(text) || slices.Contains([]string{"container", "volume", "inspect", "events"}, group) {
			name, _ := commands.Canonical(strings.Fields(command))
			seen = append(seen, name)
			compare(t, name, text)
		}
	}

	for _, name := range commandsIn(help("")) {
		if !slices.Contains([]string{"buildx", "compose"}, name) { // plugins that this machine may have
			visit(name)
		}
	}
	expectOnly(t, false, seen)
}
