package deploy

import (
	"crypto/sha256"

	"colloid.net/cli/client"
	"colloid.net/cli/exit"
	"colloid.net/cli/plan"
	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
)

// digestEnvironment puts the digest of the workload's secrets and files into its spec. The operator signs it, so no single
// host may choose it.
func digestEnvironment(s *client.Session, d plan.Desired) (err error) {
	if d.Environment == nil {
		return nil
	}

	what := "the secrets of " + d.Name()
	ask := func(host *client.Session) ([32]byte, error) { return askDigest(host, d) }
	d.Spec.EnvironmentDigest, err = client.Agree(s, what, ask)
	if d.WasEdited { // the record keeps a later deploy from discarding the edit
		d.Spec.Edit = workload.Edit{Release: d.Spec.EnvironmentDigest, Files: d.Spec.EnvironmentDigest}
	}
	return s.Explain(d.Key, err)
}

// HasEnvironment reports whether a spec has the digest of some encoded secrets and files. It sends none of them.
func HasEnvironment(s *client.Session, key string, spec *workload.Spec, environment []byte) (bool, error) {
	digest, err := askDigest(s, plan.Desired{Key: key, Environment: environment})
	return digest == spec.EnvironmentDigest, err
}

// askDigest computes the digest with a key from one host. A false key yields a digest that matches no content at all.
func askDigest(host *client.Session, d plan.Desired) ([32]byte, error) {
	if d.Base != [32]byte{} { // only the hosts have that content
		digest, _, err := sendEnvironment(host, d, digestOnly)
		return digest, err
	}

	key, err := host.Do(api.CodeDigestKey, []byte(d.Key))
	if err != nil {
		return [32]byte{}, err
	}
	if len(key) != sha256.Size {
		return [32]byte{}, errUndecodable
	}
	return workload.EnvironmentDigest(key, d.Name(), d.Environment), nil
}

var errUndecodable = exit.Errorf(exit.Failed, "cannot decode the daemon's reply\n  Check that colloid and meshd are the same version.")

// Values for the store argument of sendEnvironment.
const (
	digestOnly  = false
	storeOnHost = true
)

func sendEnvironment(host *client.Session, d plan.Desired, store bool) (digest [32]byte, warning string, err error) {
	request := api.EnvironmentRequest{Store: store, Key: d.Key, Base: d.Base, Plain: d.Environment}
	reply, err := host.Do(api.CodeEnvironment, request.Append(nil))
	if err != nil {
		return digest, "", err
	}
	if len(reply) < len(digest) {
		return digest, "", errUndecodable
	}
	return [32]byte(reply), string(reply[len(digest):]), nil
}

// storeEnvironment sends the secrets and files whose digest the spec has.
func storeEnvironment(s *client.Session, d plan.Desired) error {
	if d.Environment == nil {
		return nil
	}

	var warning string
	err := s.Deliver("the secrets of "+d.Name(), func(host *client.Session) error {
		digest, text, err := sendEnvironment(host, d, storeOnHost)
		if err == nil && digest != d.Spec.EnvironmentDigest {
			return exit.Errorf(exit.Failed, "%s: %s has stored its secrets and files under another digest", d.Name(), host.Path)
		}
		if host.Path == s.Path {
			warning = text
		}
		return err
	})

	if warning != "" {
		s.App.Talk("warning: %s: %s", d.Name(), warning)
	}
	return s.Explain(d.Key, err)
}

// StoreEnvironments runs before any spec is written, so that a full quota or disk leaves nothing half-applied. It
// includes unchanged workloads, which restores a body that the cluster has lost.
func (c *Change) StoreEnvironments() error {
	for _, st := range c.Steps {
		if err := storeEnvironment(c.session, st.Desired); err != nil {
			return err
		}
	}

	return nil
}
