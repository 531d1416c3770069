package clusterfile

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"testing"
)

var sample = header + `
# production
cluster 0123456789abcdef
root ` + strings.Repeat("ab", 32) + `
revision 7 abcdef

# in the basement
host root@host1 {
  cell 1111111111111111
  label zone=a
  policy edged {
    public_address 192.0.2.1
  }
}

host admin@[2001:db8::1]:22 {
  # behind a NAT
  without edged listen
}

operator ci ` + strings.Repeat("cd", 32) + ` {
  role deploy
  prefix shop-
  host *.example.com
  port 25
  vip 192.0.2.9
  ssh_key ssh-ed25519 AAAA+/b=
}

policy edged {
  listen http :80
  # ask Anna
  dns_provider cloudflare dns_only ${TOKEN}
}

policy registries {
  registry a.example { username "a #b \${x}"; password "${PASSWORD}" }
}
# the end
`

func TestOneLineKeepsWorkloadsOffAHost(t *testing.T) {
	f, err := Parse("test", "host root@host3 {\n  policy runnerd { instances 0 }\n}\n")
	if err != nil {
		t.Fatal(err)
	}
	if got := f.Statements(f.Hosts[0], "runnerd"); len(got) != 1 || got[0] != "instances 0" {
		t.Errorf("the host's policy is %q", got)
	}
}

func TestFileKeepsItsTextAndComments(t *testing.T) {
	f, err := Parse("", strings.Replace(sample, "# behind a NAT\n  without edged listen", "without  edged listen # behind a NAT", 1))
	if err != nil || f.String() != sample {
		t.Fatalf("%v\n%s", err, f)
	}

	if got := f.Statements(f.Hosts[1], "edged"); !slices.Equal(got, []string{"dns_provider cloudflare dns_only ${TOKEN}"}) {
		t.Errorf("the second host gets %q", got)
	}
}

func TestInvalidFilesAreRefused(t *testing.T) {
	for addition, want := range map[string]string{
		"policy backup { password hunter2 }":        "no secret",
		"policy edged { public_address 192.0.2.1 }": "one host",
		"policy egded { listen http :80 }":          "no policy",
		"revision 8 aaaaaa":                         "twice",
		"host admin@host1":                          "twice",
		"host host3 { cell 1111111111111111 }":      "twice",
		"host -oProxyCommand=x":                     "invalid SSH destination",
		"host host3 { lable a=b }":                  "expected",
		"operator bob " + strings.Repeat("ef", 32):  "role",
		"operator bob " + strings.Repeat("ef", 32) + " { role admin; ssh_key ssh-ed25519 AAAA+/b= }": "a key of operator ci",
	} {
		_, err := Parse("", sample+addition)
		if text := fmt.Sprint(err); !strings.Contains(text, want) || strings.Contains(text, "hunter2") {
			t.Errorf("%s: got %v, want %q", addition, err, want)
		}
	}
}

func TestNoSecretIsShownOrStored(t *testing.T) {
	for statement, policy := range map[string]string{
		`password "hunter2 \${x} #"`:                          "backup",
		"s3_key id hunter2":                                   "backup",
		`mirror "postgres://a:hunter2@db/audit"`:              "controld",
		"dns_provider cloudflare dns_only hunter2":            "edged",
		"dns_provider rfc2136 ns key hmac-sha256 hunter2":     "edged",
		"neighbor 10.0.0.1 { password hunter2; asn 1 }":       "gwd",
		"witness https://a.example { token hunter2 }":         "blockd",
		"witness s3:https://a.example/b { s3_key a hunter2 }": "blockd",
		"webhook json https://a:hunter2@a.example/hunter2":    "notifyd",
		"registry a.example { username u; password hunter2 }": Registries,
	} {
		shown, _ := Redact(policy, statement)
		stored, secrets := Conceal(policy, statement)
		if shown == "" || strings.Contains(shown+stored, "hunter2") {
			t.Errorf("%s is shown as %q and stored as %q", statement, shown, stored)
		}

		restored, err := Expand(stored, func(name string) string { return secrets[name] })
		if err != nil || Canonical(restored) != statement {
			t.Errorf("%s came back as %s: %v", statement, Canonical(restored), err)
		}
		if _, err := Expand(stored, func(string) string { return "" }); err == nil {
			t.Errorf("%s was expanded without its secret", stored)
		}
	}
}

func TestCopiesThatAdvanceSeparatelyDiffer(t *testing.T) {
	base := Revision{}.Next()
	mine, theirs := base.Next(), base.Next()
	if !mine.Includes(base) || !mine.Includes(mine) || base.Includes(mine) || mine.Includes(theirs) {
		t.Errorf("%v, %v and %v are ordered wrongly", base, mine, theirs)
	}
}

// A file from a compromised host must mean the same after it has been written and read again.
func FuzzParse(f *testing.F) {
	f.Add(sample)
	f.Fuzz(func(t *testing.T, text string) {
		ParseSSHKey(text)
		ParseStatement(text)
		first, err := Parse("", text)
		if err != nil {
			return
		}

		second, err := Parse("", first.String())
		if err != nil {
			t.Fatalf("%v\n%s", err, first)
		}

		first.comments, second.comments = nil, nil
		if first.String() != second.String() {
			t.Fatalf("%s\nbecame\n%s", first, second)
		}
	})
}

func TestHugeFileIsRefusedWithoutBeingRead(t *testing.T) {
	path := filepath.Join(t.TempDir(), DefaultName)
	if err := errors.Join(os.WriteFile(path, nil, 0o644), os.Truncate(path, 64<<20)); err != nil {
		t.Fatal(err)
	}

	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	_, err := Read(path)
	runtime.ReadMemStats(&after)
	if used := after.TotalAlloc - before.TotalAlloc; err == nil || !strings.Contains(err.Error(), "limit") || used > 16<<20 {
		t.Errorf("after allocating %d bytes: %v", used, err)
	}
}
