package compose

import (
	"os/exec"
	"strconv"
	"strings"
	"testing"

	"colloid.net/internal/workload/syntax"
)

// The path comes from a cloned repository, and the operator pastes the command into a shell.
func TestAdviceForAHostDirectoryAllowsOnlyThatDirectory(t *testing.T) {
	if _, err := exec.LookPath("bash"); err != nil {
		t.Skip("needs bash")
	}

	for _, path := range []string{"/srv/media", "/srv/a';id;'b", "/srv/a; capability SYS_ADMIN", "/srv/a`id`", `/srv/a\'"b`} {
		_, warnings, problems := convert(t, oneService(`volumes: [{type: bind, target: /m, source: `+strconv.Quote(path)+`}]`), nil)
		_, advice, _ := strings.Cut(warnings, "allows it with `")
		command, _, _ := strings.Cut(advice, "`")

		printed, err := exec.Command("bash", "-c", `colloid() { printf %s "$5"; }; `+command).CombinedOutput()
		words := strings.SplitN(string(printed), " ", 3)
		if err != nil || len(words) != 3 || words[2] != syntax.Quote(path) {
			t.Errorf("%s passes the statement %q: %v %s", command, printed, err, problems)
		}
	}
}
