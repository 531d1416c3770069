// Package trustfile reads the root key that a host pins, and stores a daemon's ledger of verified statements.
package trustfile

import (
	"encoding/json"
	"log/slog"
	"os"
	"path/filepath"

	"colloid.net/internal/policyfile"
	"colloid.net/internal/safepath"
	"colloid.net/internal/trust"
	"colloid.net/workload/syntax"
)

// PolicyName is the name of the policy file in the configuration directory.
const PolicyName = "trust.policy"

const ledgerName = "trust.ledger"

// Parse returns the pinned root, which is zero for an empty policy.
func Parse(name string, text []byte) (root trust.Key, err error) {
	statements, err := syntax.Parse(name, text)
	for i, s := range statements {
		if i > 0 || s.Name != "root" || s.Block || len(s.Arguments) != 1 ||
			root.UnmarshalText([]byte(s.Arguments[0].Text)) != nil || root.IsZero() {
			return trust.Key{}, syntax.Errorf(s.Position, "expected one line with root and 64 hexadecimal digits")
		}
	}
	return root, err
}

// Files is one daemon's access to both files. It is not safe for concurrent use.
type Files struct {
	options policyfile.Options
	policy  *policyfile.File[trust.Key] // nil on a host that never had the file
}

// Open returns the saved ledger, or an empty one. options locates the policy and the daemon's state directory.
func Open(options policyfile.Options) (*Files, *trust.Ledger) {
	options.SavedName, options.Audit = PolicyName+".last", nil
	ledger := new(trust.Ledger)
	if text, err := os.ReadFile(filepath.Join(options.Directory, ledgerName)); err == nil {
		if err := json.Unmarshal(text, ledger); err != nil {
			slog.Error("the trust ledger is corrupt; rebuilding it from the cluster", "error", err)
			ledger = new(trust.Ledger)
		}
	}
	return &Files{options: options}, ledger
}

// Pin reads the policy. While it is invalid or removed, Pin returns the last valid root and an error.
func (f *Files) Pin() (trust.Key, error) {
	if f.policy == nil {
		_, absent := os.Lstat(f.options.Path)
		if _, never := os.Lstat(filepath.Join(f.options.Directory, f.options.SavedName)); absent != nil && never != nil {
			return trust.Key{}, nil
		}
		f.policy = policyfile.Open(f.options, Parse)
	}
	f.policy.Refresh()
	return f.policy.Policy(), f.policy.Err()
}

// Save stores the ledger durably.
func (f *Files) Save(ledger *trust.Ledger) error {
	text, err := json.Marshal(ledger)
	if err != nil {
		return err
	}
	return safepath.WriteFile(filepath.Join(f.options.Directory, ledgerName), text, 0o600)
}
