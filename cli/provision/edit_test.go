package provision

import (
	"fmt"
	"io"
	"slices"
	"strings"
	"testing"

	"colloid.net/cli/client"
	"colloid.net/cli/client/ssh"
	"colloid.net/cli/clusterfile"
	"colloid.net/cli/host/launcher"
)

func named(t testing.TB, text string) statement {
	all, err := parseStatements("", text)
	if err != nil {
		t.Fatal(err)
	}
	return all[0]
}

func TestEditKeepsCommentsAndOtherStatements(t *testing.T) {
	f := &file{name: "runnerd.policy", text: "# media\npath /srv project=tv\npath  /logs project=a # why\n" +
		"process /bin/a {\n  sha256 any # }\n}\n#port_min 80\nexec web"}
	for _, text := range []string{"path /srv", "process /bin/a", "port_min", "exec we"} {
		if err := f.remove(func(s statement) bool { return s.matches(named(t, text)) }); err != nil {
			t.Fatal(err)
		}
	}

	f.add(named(t, "path /logs   project=a"))
	f.add(named(t, "port_min 25"))
	if want := "# media\npath  /logs project=a # why\n#port_min 80\nexec web\nport_min 25\n"; f.text != want {
		t.Errorf("got %q, want %q", f.text, want)
	}
	if want := []string{"- path /srv project=tv", "- process /bin/a { sha256 any }", "+ port_min 25"}; !slices.Equal(f.changes, want) {
		t.Errorf("got changes %q, want %q", f.changes, want)
	}
}

func TestChangesHidePasswords(t *testing.T) {
	f := &file{name: credentialsName}
	f.add(named(t, "registry a.example { username u; password hunter2 }"))
	f.remove(func(statement) bool { return true })
	if shown := strings.Join(f.changes, "\n"); strings.Contains(shown, "hunter2") || len(f.changes) != 2 {
		t.Errorf("got %q", shown)
	}
}

// A removal either fails or removes exactly the selected statements, and adding them again restores their meaning.
func FuzzEdit(f *testing.F) {
	for _, text := range []string{"a 1\nb 2\n", "a; b", "b {\n}; a", "a {\n x \"any\"\n} # c\nb \"\\${x}\"", "\ufeffa\r\nb {}"} {
		f.Add(text)
	}

	f.Fuzz(func(t *testing.T, text string) {
		before, err := parseStatements("", text)
		if err != nil {
			return
		}

		selected := func(s statement) bool { return s.startsWith("a") }
		edited := &file{text: text}
		if edited.remove(selected) != nil {
			return
		}

		same := func(a, b statement) bool { return a.text == b.text && slices.Equal(a.words, b.words) }
		if want := slices.DeleteFunc(slices.Clone(before), selected); !slices.EqualFunc(edited.statements(), want, same) {
			t.Fatalf("%q became %q", text, edited.text)
		}

		for _, s := range before {
			edited.add(s)
			if !slices.ContainsFunc(edited.statements(), func(other statement) bool { return same(s, other) }) {
				t.Fatalf("%q is missing from %q", s.text, edited.text)
			}
		}
	})
}

func TestEveryHelperHasAPolicyName(t *testing.T) {
	for _, helper := range launcher.Helpers {
		if err := checkHelper(helper.Name); err != nil {
			t.Error(err)
		}
	}
}

func TestChangedValueGetsAHint(t *testing.T) {
	const text = "exec *\nport_min 25\n"
	f := &file{name: "runnerd.policy", old: text, text: text}
	f.add(named(t, "port_min 26"))

	hints := f.replacementHints()
	if len(hints) != 1 || !strings.Contains(hints[0], "policy rm runnerd port_min") {
		t.Errorf("got %q", hints)
	}
}

func TestAnInvalidLineIsReportedOnceForAllHosts(t *testing.T) {
	var problems []string
	for _, suffix := range []string{"sa20Cq", "bbxK1v"} {
		refuse := func(ssh.Destination, io.Reader, ...string) ([]byte, error) {
			return nil, fmt.Errorf("/etc/colloid/bpfd.policy.%s:1:1: xdp: expected true or false", suffix)
		}
		app := new(client.App)
		app.Local = true
		app.Shell = refuse

		f := &file{machine: &machine{app: app}, name: "bpfd.policy", text: "xdp on\n"}
		problems = append(problems, f.check(t.Context()).Error())
	}

	if text := unchanged(problems...).Error(); strings.Count(text, "bpfd.policy:1:1: xdp") != 1 {
		t.Errorf("got %q", text)
	}
}

func TestOptionsOfARegistryAddUp(t *testing.T) {
	const other = "registry b.example { http true }"
	f := &file{name: "runnerd.policy", text: other + "\n", machine: &machine{app: &client.App{}}}
	block := clusterfile.Policy{"runnerd": {other}}
	for _, options := range []string{"private true", "ca /old.pem", "ca /new.pem", "private true"} {
		e := policyEdit{policy: "runnerd", removes: func(statement) bool { return false }}
		e.added = []statement{named(t, "registry a.example { "+options+" }")}
		if err := e.editHostFile(f); err != nil {
			t.Fatal(err)
		}
		e.edit(&change{}, block, e.added)
	}

	want := []string{other, "registry a.example { private true; ca /new.pem }"}
	if f.text != strings.Join(want, "\n")+"\n" || !slices.Equal(block["runnerd"], want) {
		t.Errorf("the host has %q, and the cluster file %q, want %q", f.text, block["runnerd"], want)
	}
}
