package runnerd

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"colloid.net/internal/audit"
	"colloid.net/internal/trust"
	"colloid.net/internal/trust/trustfile"
	"colloid.net/internal/workload"
	"colloid.net/ipc/runnerpb"
	"colloid.net/runnerd/policy"
)

// verifier checks operator signatures on a host that pins a root key. It keeps a trust store of its own, so that a
// compromised meshd cannot start a revision that this host has seen retired.
type verifier struct {
	s          *Supervisor
	files      *trustfile.Files
	trustStore *trust.Store
	err        error // of the pin file
	dirty      bool  // the trust store is not saved
	retry      bool  // a revision was refused, and may be permitted by the next statement
}

func (v *verifier) open(s *Supervisor) {
	options := s.options.Process.Policy
	options.Path = s.options.TrustPolicy
	v.s = s
	v.files, v.trustStore = trustfile.Open(options)
	v.refresh()
}

func (v *verifier) pinned() bool { return !v.trustStore.Pinned.IsZero() }

// refresh applies the pin and saves the trust store. If the disk is full, the trust store in memory still applies.
func (v *verifier) refresh() {
	v.applyPin()
	v.dirty = v.dirty && v.files.Save(v.trustStore) != nil
}

// applyPin reads the pin file. A new root key discards the roster.
func (v *verifier) applyPin() {
	root, err := v.files.Pin()
	if root != v.trustStore.Pinned || (err == nil) != (v.err == nil) {
		outcome := "root " + root.String()
		if err != nil {
			outcome = err.Error()
		}

		v.s.audit.Record(audit.Source{}, "policy "+v.s.options.TrustPolicy, outcome)
		v.trustStore.Pin(root)
		v.err, v.dirty = err, true
		v.s.forgetDenials()
		v.s.relist() // meshd answers with all statements
	}
}

// add enters a signed statement from meshd in the trust store. It does nothing on a host without a usable pin.
func (v *verifier) add(from *session, raw []byte) {
	// meshd sends the roster of a new root key as soon as it sees the pin, which may be before the next periodic check.
	v.applyPin()
	if !v.pinned() || v.err != nil {
		return
	}

	s, err := trust.Decode(raw)
	if err != nil {
		from.Audit("statement", err)
		return
	}

	changed, err := v.trustStore.Add(s)
	refused := err != nil && s.Subject != trust.SubjectRoot
	if changed || refused {
		kind := "statement"
		if len(s.Value) == 0 && (s.IsWorkload() || strings.HasPrefix(s.Subject, "cell.")) {
			kind = "deletion of"
		}
		from.Audit(fmt.Sprintf("%s %q revision %d by %s %.16s", kind, s.Subject, s.Revision, v.trustStore.SignerOf(s), s.Signer), err)
	}

	v.dirty = v.dirty || changed
	// The statement may permit a revision that was denied, so meshd should ask again.
	if changed && v.retry && s.IsWorkload() {
		v.retry = false
		v.s.forgetDenials()
		v.s.relist()
	}
}

// withAdmins returns a copy of host policy whose operators include the admins of the roster.
func (v *verifier) withAdmins(p *policy.Policy) *policy.Policy {
	// Without a usable pin, the removal of an admin would not arrive.
	if !v.pinned() || v.err != nil {
		return p
	}

	extended := *p
	extended.Operators = slices.Clone(p.Operators)
	for _, o := range v.trustStore.Operators() {
		if o.Role == trust.RoleAdmin {
			extended.Operators = slices.Insert(extended.Operators, 0, policy.Operator{Name: o.Name, Key: o.Key[:]})
		}
	}
	return &extended
}

// admit checks that an operator signed the spec of a Start command and has not retired it.
func (v *verifier) admit(i *instance, m *runnerpb.Start) error {
	if !v.pinned() {
		// A pin file that cannot be read may require signatures, so nothing new is admitted.
		if v.err != nil && !v.s.admittedBeforeReboot(i) {
			return v.err
		}
		return nil
	}

	if err := v.trustStore.Permits(m.Key, m.Spec); err != nil {
		v.retry = true
		return err
	}

	return nil
}

// checkEnvironment compares secrets, files and launch settings with the digest in the signed spec. meshd chooses the
// digest key, but matching other content would take a second preimage of SHA-256.
func (v *verifier) checkEnvironment(i *instance, m *runnerpb.Start, supplied workload.Environment) error {
	if !v.pinned() {
		return nil
	}

	supplied.Launch = m.Launch
	plain, err := workload.EncodeEnvironment(&supplied)
	_, name, _ := workload.SplitKey(i.key)
	if err != nil || workload.EnvironmentDigest(m.DigestKey, name, plain) != i.spec.EnvironmentDigest {
		return errors.New("the secrets, files or launch settings differ from those that the operator signed")
	}

	return nil
}
