// Package trustfile reads the root key that a host pins, and stores a daemon's trust store of verified statements.
package trustfile

import (
	"encoding/json"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"time"

	"colloid.net/internal/policyfile"
	"colloid.net/internal/policyfile/keyword"
	"colloid.net/internal/trust"
	"colloid.net/internal/workload/syntax"
)

// PolicyName is the name of the policy file in the configuration directory.
const PolicyName = "trust.policy"

const trustStoreName = "trust.ledger"

// Policy is the content of the policy file.
type Policy struct {
	Root trust.Key // zero if the host pins none
	trust.Limits
}

// Parse parses the policy file. name is for error messages.
func Parse(name string, text []byte) (p Policy, err error) {
	const year = 8760 * time.Hour

	var keywords keyword.Table
	keywords.Value("root", p.setRoot)
	keywords.Duration("max_age", &p.MaxAge, 3*trust.BundleInterval, year)
	keywords.Duration("max_skew", &p.MaxSkew, time.Nanosecond, 100*year)
	keywords.Either("on_stale", &p.StopOnStale, "stop", "keep")
	keywords.Either("on_skew", &p.StopOnSkew, "stop", "keep")

	if err := keywords.Parse(name, text); err != nil {
		return Policy{}, err
	}
	return p, nil
}

func (p *Policy) setRoot(value string) error {
	err := p.Root.UnmarshalText([]byte(value))
	return keyword.Expect(err == nil && !p.Root.IsZero(), "64 hexadecimal digits")
}

// WithRoot returns the text of a policy with another pin. It keeps the other settings, unless the policy is invalid.
func WithRoot(text []byte, root trust.Key) []byte {
	edited := fmt.Appendf(nil, "root %v\n", root)
	if _, err := Parse(PolicyName, text); err == nil {
		statements, _ := syntax.Parse(PolicyName, text)
		for _, s := range statements {
			if s.Name != "root" {
				edited = fmt.Appendf(edited, "%s %s\n", s.Name, s.Arguments[0].Text)
			}
		}
	}

	return edited
}

// Files is one daemon's access to both files. It is not safe for concurrent use.
type Files struct {
	options policyfile.Options
	policy  *policyfile.File[Policy] // nil on a host that never had the file
}

// Open returns the saved trust store, or an empty one. options locates the policy and the daemon's state directory.
func Open(options policyfile.Options) (*Files, *trust.Store) {
	options.SavedName, options.Audit = PolicyName+".last", nil
	trustStore := new(trust.Store)
	if text, err := os.ReadFile(filepath.Join(options.Directory, trustStoreName)); err == nil {
		if err := json.Unmarshal(text, trustStore); err != nil {
			slog.Error("the trust store is corrupt; rebuilding it from the cluster", "error", err)
			trustStore = new(trust.Store)
		}
	}

	return &Files{options: options}, trustStore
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
	return f.policy.Policy().Root, f.policy.Err()
}

// Limits returns the limits of the last valid policy that Pin has read.
func (f *Files) Limits() trust.Limits {
	if f.policy == nil {
		return trust.Limits{}
	}
	return f.policy.Policy().Limits
}

// Save stores the trust store durably; see policyfile.Options.Save.
func (f *Files) Save(trustStore *trust.Store) error {
	text, err := json.Marshal(trustStore)
	if err != nil {
		return err
	}
	return f.options.Save(trustStoreName, text)
}
