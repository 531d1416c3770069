package cli

import (
	"bytes"
	"os"
	"strings"
	"testing"

	"colloid.net/cli/client"
	"colloid.net/cli/exit"
	"colloid.net/cli/output"
	"golang.org/x/sys/unix"
)

func TestNamesAreSanitized(t *testing.T) {
	d := newFake(t)
	d.hold(web2)
	d.status = sampleStatus(d)
	const evil = "no\nsuch\x1b[31m\x07\u202e"

	for _, arguments := range [][]string{{"apply", "-f", evil}, {"diff", "-f", evil}, {"get", evil}, {"cp", "./" + evil, "web/0:x"},
		{"cp", "web/0:x", "/nowhere/" + evil + "/x"}, {"logs", evil}, {"logs", "web@" + evil}, {"cells", "drain", evil}, {"cells", "forget", evil}, {evil},
		{"status", "--" + evil}, {"status", "-o", evil}, {"help", evil}, {"connect", evil}, {"--socket", "/" + evil, "status"},
		{"apply", "-f", "-", "--set", evil}, {"apply", "-f", "-", "--set", evil + "=1"}, {"logs", "web", "--since", evil}, {"explain", evil},
		{"exec", evil, "--", "sh"}, {"--driver", evil, "--directory", t.TempDir()}} {
		r := d.run("", arguments...)
		if r.exit == 0 || strings.ContainsFunc(r.errors, func(c rune) bool { return c != '\n' && c != '\t' && output.Printable(string(c)) != string(c) }) {
			t.Errorf("%q: exit %d, %q", arguments, r.exit, r.errors)
		}

		for line := range strings.Lines(r.errors) {
			if strings.HasPrefix(strings.TrimPrefix(line, "colloid: "), "such") {
				t.Errorf("%q makes a line: %q", arguments, r.errors)
			}
		}
	}

	var text bytes.Buffer
	a := &client.App{Environment: client.Environment{Output: &text, Errors: &text}}
	a.Talk("colloid: %s", evil)
	a.Data("%s is empty", evil)
	a.Talk("# it is\n%s", "two\x1b\nlines")
	if want := "colloid: no?such?[31m??\nno?such?[31m?? is empty\n# it is\ntwo?\nlines\n"; text.String() != want {
		t.Errorf("%q", text.String())
	}
}

func TestCopyRejectsSpecialFiles(t *testing.T) {
	d := newFake(t)
	directory := t.TempDir()
	if err := unix.Mkfifo(directory+"/pipe", 0o600); err != nil {
		t.Fatal(err)
	}

	os.Symlink("nowhere", directory+"/dangling")
	os.Symlink("pipe", directory+"/link")
	for name, want := range map[string]string{"pipe": "a pipe or a device", "link": "a pipe or a device", "dangling": "no such file",
		"absent": "no such file"} {
		r := d.run("", "cp", directory+"/"+name, "web/0:x")
		if r.exit != exit.Usage || !strings.Contains(r.errors, want) || strings.Count(r.errors, directory) != 1 {
			t.Errorf("%s: exit %d, %q", name, r.exit, r.errors)
		}
	}
}

func TestCopyTrailingSlashRequiresDirectory(t *testing.T) {
	d := newFake(t)
	directory := t.TempDir()
	r := d.run("", "cp", "web/0:x", directory+"/absent/")
	if r.exit != exit.Usage || !strings.Contains(r.errors, "no such directory") {
		t.Errorf("exit %d, %q", r.exit, r.errors)
	}
}
