package runnerd

import (
	"strings"
	"testing"

	"colloid.net/internal/workload"
	"colloid.net/runnerd/backend"
	"colloid.net/runnerd/shim"
)

func TestHealthCheckOutputShowsNoPartOfASecret(t *testing.T) {
	key := strings.Repeat("0123456789", shim.OutputMax)
	secrets := hiddenValues(&backend.Job{
		Spec:    &workload.Spec{Environment: []string{"PORT=5432", "TOKEN=12345678", "URL=redis://:pw-1@cache"}},
		Secrets: []string{"EMPTY=", "USER=admin", "PASSWORD=admin-S3cret"},
		Files:   []workload.File{{Content: []byte("token\n")}, {Content: []byte(key)}},
	})

	for name, test := range map[string]struct{ output, want string }{
		"no secret":          {"cannot add 2 + 2 to", "cannot add 2 + 2 to"},
		"one within another": {"tried admin-S3cret as admin", "tried *** as ***"},
		"a file":             {"token is wrong", "*** is wrong"},
		"a variable":         {"port 5432 refuses 12345678", "port 5432 refuses ***"},
		"a URL's password":   {"AUTH pw-1 failed", "AUTH *** failed"},
		"any URL":            {"cannot reach mysql://root:x@db", "cannot reach mysql://root:***@db"},
		"cut off":            {("bad key " + key)[:shim.OutputMax], "bad key ***"},
	} {
		if got := redact(test.output, secrets); got != test.want {
			t.Errorf("%s: got %.60q, want %q", name, got, test.want)
		}
	}
}
