package commandtest

import (
	"bytes"
	"os"
	"regexp"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"colloid.net/cli/client"
	"colloid.net/cli/exit"
	"colloid.net/cli/output"
	"colloid.net/ipc/api"
	"colloid.net/test/clitest"
)

func TestReplicaKeepsItsNumberWhileAnotherHasNoInstance(t *testing.T) {
	d := clitest.New(t)
	d.Status.Workloads = []api.WorkloadStatus{{Key: d.Hold(clitest.Web2), Replicas: 3, Instances: []api.InstanceInfo{
		{Cell: "b", Slot: 1, State: "ready"}, {Cell: "c", Slot: 2, State: "ready"},
	}}}

	rows := regexp.MustCompile(`web/0 +- +missing.*\nweb/1 +b +ready.*\nweb/2 +c +ready`)
	if r := d.Run("", "ps"); !rows.MatchString(r.Output) {
		t.Errorf("ps prints\n%s", r.Output)
	}
	d.Run("", "exec", "web/0", "--", "true").ExpectError(t, exit.Failed, "web/0 has no instance")

	// The only instance that is left does not stand for the whole workload.
	d.Status.Workloads[0].Key = d.Hold("stateful db {\nimage a/b\n}")
	d.Status.Workloads[0].Instances = d.Status.Workloads[0].Instances[:1]
	d.Run("", "exec", "db", "--", "true").ExpectError(t, exit.Usage, "db has 3 replicas")
}

func TestNamesAreSanitized(t *testing.T) {
	d := clitest.New(t)
	d.Hold(clitest.Web2)
	d.Status = d.SampleStatus()
	const evil = "no\nsuch\x1b[31m\x07\u202e"

	for _, arguments := range [][]string{{"apply", "-f", evil}, {"apply", "--dry-run", "-f", evil}, {"get", evil}, {"cp", "./" + evil, "web/0:x"},
		{"cp", "web/0:x", "/nowhere/" + evil + "/x"}, {"logs", evil}, {"logs", "web@" + evil}, {"cells", "drain", evil}, {"cells", "forget", evil}, {evil},
		{"status", "--" + evil}, {"status", "-o", evil}, {"help", evil}, {"connect", evil}, {"--socket", "/" + evil, "status"},
		{"apply", "-f", "-", "--set", evil}, {"apply", "-f", "-", "--set", evil + "=1"}, {"logs", "web", "--since", evil}, {"explain", evil},
		{"exec", evil, "--", "sh"}, {"--driver", evil, "--directory", t.TempDir()}} {
		r := d.Run("", arguments...)
		if r.Exit == 0 || strings.ContainsFunc(r.Errors, func(c rune) bool { return c != '\n' && c != '\t' && output.Printable(string(c)) != string(c) }) {
			t.Errorf("%q: exit %d, %q", arguments, r.Exit, r.Errors)
		}

		for line := range strings.Lines(r.Errors) {
			if strings.HasPrefix(strings.TrimPrefix(line, "colloid: "), "such") {
				t.Errorf("%q makes a line: %q", arguments, r.Errors)
			}
		}
	}

	var text bytes.Buffer
	a := &client.App{Output: &text, Errors: &text}
	a.Talk("colloid: %s", evil)
	a.Data("%s is empty", evil)
	a.Talk("# it is\n%s", "two\x1b\nlines")
	if want := "colloid: no?such?[31m??\nno?such?[31m?? is empty\n# it is\ntwo?\nlines\n"; text.String() != want {
		t.Errorf("%q", text.String())
	}
}

func TestCopyRejectsSpecialFiles(t *testing.T) {
	d := clitest.New(t)
	directory := t.TempDir()
	if err := unix.Mkfifo(directory+"/pipe", 0o600); err != nil {
		t.Fatal(err)
	}

	os.Symlink("nowhere", directory+"/dangling")
	os.Symlink("pipe", directory+"/link")
	for name, want := range map[string]string{"pipe": "a pipe or a device", "link": "a pipe or a device", "dangling": "no such file",
		"absent": "no such file"} {
		r := d.Run("", "cp", directory+"/"+name, "web/0:x")
		if r.Exit != exit.Usage || !strings.Contains(r.Errors, want) || strings.Count(r.Errors, directory) != 1 {
			t.Errorf("%s: exit %d, %q", name, r.Exit, r.Errors)
		}
	}
}

func TestCopyTrailingSlashRequiresDirectory(t *testing.T) {
	d := clitest.New(t)
	directory := t.TempDir()
	r := d.Run("", "cp", "web/0:x", directory+"/absent/")
	if r.Exit != exit.Usage || !strings.Contains(r.Errors, "no such directory") {
		t.Errorf("exit %d, %q", r.Exit, r.Errors)
	}
}

// An unknown full key is reported as not found, rather than as deleted or not yet running.
func TestKeysThatDoNotExist(t *testing.T) {
	d := clitest.New(t)
	d.Status = d.SampleStatus()
	for _, arguments := range []string{"logs spread.nothing", "logs -f spread.nothing", "logs spread.nothing/0", "exec spread.nothing/0 -- id",
		"cp spread.nothing/0:x x"} {
		r := d.Run("", strings.Fields(arguments)...)
		if r.Exit != exit.Failed || r.Errors != "colloid: workload nothing not found\n  List the workloads with `colloid ps`.\n" {
			t.Errorf("%s: exit %d, %q", arguments, r.Exit, r.Errors)
		}
	}
}
