package cmdline

import (
	"os/exec"
	"strings"
	"testing"
)

func TestFormat(t *testing.T) {
	for want, got := range map[string]string{
		"colloid rollback shop 12":   Format("colloid rollback %s %d", "shop", 12),
		"colloid delete a 'b c' ''":  Format("colloid delete %s", []string{"a", "b c", ""}),
		"colloid logs 'a;b'":         Format("colloid logs %.3s", "a;bcd"),
		"colloid label a zone='x y'": Format("colloid label a zone=%s", "x y"),
	} {
		if got != want {
			t.Errorf("got %s, want %s", got, want)
		}
	}
}

func TestShellTakesArgumentsLiterally(t *testing.T) {
	if _, err := exec.LookPath("bash"); err != nil {
		t.Skip("needs bash")
	}

	words := []string{"/srv/a';id;'b", "$(id)", "`id`", "a\nid", `a\';id`, "~", "*", "{a,b}", "#", "!!", "\x1b[2J", "\xff", "é ü", ""}
	line := Format("printf '<%%s>' %s", words)
	if strings.ContainsAny(line, "`\n\x1b") {
		t.Errorf("%q cannot be shown in a message", line)
	}

	got, err := exec.Command("bash", "-c", line).Output()
	if want := "<" + strings.Join(words, "><") + ">"; err != nil || string(got) != want {
		t.Errorf("%s printed %q, %v, want %q", line, got, err, want)
	}
}
