package ssh

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
)

func TestParseDestination(t *testing.T) {
	for text, want := range map[string]Destination{
		"node1":                    {Host: "node1"},
		"root@192.0.2.1":           {User: "root", Host: "192.0.2.1"},
		"ssh://ci@a.example:2222":  {User: "ci", Host: "a.example", Port: 2222},
		"root@2001:db8::1":         {User: "root", Host: "2001:db8::1"},
		"[2001:db8::1]":            {Host: "2001:db8::1"},
		"root@[2001:db8::1]:22222": {User: "root", Host: "2001:db8::1", Port: 22222},
	} {
		if got, err := ParseDestination(text); got != want || err != nil {
			t.Errorf("%s: got %+v, %v", text, got, err)
		}
	}
}

// No destination may become an option of ssh, or a command in a ProxyCommand.
func FuzzParseDestination(f *testing.F) {
	for _, text := range []string{"root@host:22", "-oProxyCommand=id", "-x@host", "root@-x", "`id`", "$(id)@host", "a b",
		"host\nid", "fe80::1%$(id)", "a@b@c", "host:0", "ssh://-x", "", "[-x]:22"} {
		f.Add(text)
	}

	f.Fuzz(func(t *testing.T, text string) {
		d, err := ParseDestination(text)
		if err != nil {
			return
		}

		for _, part := range []string{d.User, d.Host} {
			if strings.HasPrefix(part, "-") || strings.ContainsAny(part, "`$ \n;|&%'\"\\@") {
				t.Errorf("%q was accepted as %+v", text, d)
			}
		}

		if again, err := ParseDestination(d.String()); again != d || err != nil {
			t.Errorf("%+v does not survive formatting: %+v, %v", d, again, err)
		}
	})
}

func TestQuoteSurvivesAShell(t *testing.T) {
	words := []string{"plain", "", "two words", "it's", "$(id)", "`id`", "a\nb", "*", "~", "a=b", `\`, "; id #"}
	output, err := exec.Command("sh", "-c", Quote(append([]string{"printf", `%s\0`}, words...)...)).Output()
	if want := strings.Join(words, "\x00") + "\x00"; string(output) != want || err != nil {
		t.Errorf("got %q, %v; want %q", output, err, want)
	}
}

func TestHostGetsNoAgentOrForwardedPort(t *testing.T) {
	if _, err := exec.LookPath("ssh"); err != nil {
		t.Skip("needs OpenSSH's client")
	}

	file := filepath.Join(t.TempDir(), "config")
	if err := os.WriteFile(file, []byte("ForwardAgent yes\nForwardX11 yes\nRemoteForward 2222 localhost:22\n"), 0o600); err != nil {
		t.Fatal(err)
	}

	settings, err := exec.Command("ssh", append([]string{"-G", "-F", file}, Destination{Host: "host"}.arguments("true")...)...).Output()
	if err != nil {
		t.Fatal(err)
	}
	for _, setting := range []string{"forwardagent yes", "forwardx11 yes", "remoteforward "} {
		if strings.Contains(string(settings), setting) {
			t.Errorf("the operator's configuration can set %s", setting)
		}
	}
}
