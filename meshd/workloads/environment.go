package workloads

import (
	"errors"
	"fmt"

	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
	"colloid.net/meshd/controller"
	"colloid.net/meshd/store/schema"
	"colloid.net/meshd/workloads/blobs"
	"colloid.net/meshd/workloads/runstate"
)

// secrets stores and opens the sealed environments of workloads.
type secrets struct {
	host   controller.Host
	bodies *blobs.Store
}

// environmentCommand seals a workload's secrets and files and stores them, unless only the digest is requested. The
// plaintext is never logged or stored.
func (s *secrets) environmentCommand(payload []byte, reply func(controller.Response)) {
	request, err := api.ParseEnvironmentRequest(payload)
	if err != nil {
		reply(controller.Failure(api.ErrorInvalid, err.Error()))
		return
	}
	if !schema.IsWorkload([]byte(request.Key)) {
		reply(controller.Failure(api.ErrorInvalid, fmt.Sprintf("%.80q is not a workload key", request.Key)))
		return
	}

	plain, err := s.complete(request)
	if err != nil {
		reply(controller.Failure(api.ErrorInvalid, request.Key+": "+err.Error()))
		return
	}
	if s.host.Self().Booting {
		reply(controller.Syncing())
		return
	}

	name := schema.WorkloadName(request.Key)
	// An empty environment has the zero digest, and nothing to store.
	if plain == nil {
		reply(controller.Response{Status: api.OK, Payload: make([]byte, len(request.Base))})
		return
	}

	digest, sealed := s.host.Seal(name, plain)
	done := controller.Response{Status: api.OK, Payload: digest[:]}
	if !request.Store {
		reply(done)
		return
	}

	id := blobs.ID{Workload: name, Digest: digest}
	put := s.bodies.Put
	if request.IsEdit {
		if err := s.bodies.CheckEditQuota(id, len(sealed)); err != nil {
			reply(controller.Failure(api.ErrorQuota, err.Error()))
			return
		}
		put = s.bodies.PutEdit
	}

	put(id, sealed, func(soleCopy bool, err error) {
		if err != nil {
			done = s.host.WriteFailure(request.Key, err)
		} else if soleCopy {
			// Text after the digest is a warning for the operator.
			done.Payload = append(done.Payload, "no other host confirmed a copy of its secrets and files"...)
		}
		reply(done)
	})
}

// digestKeyCommand serves api.CodeDigestKey. With that key a client computes the digest that it signs.
func (s *secrets) digestKeyCommand(key []byte, reply func(controller.Response)) {
	switch {
	case !schema.IsWorkload(key):
		reply(controller.Failure(api.ErrorInvalid, fmt.Sprintf("%.80q is not a workload key", key)))
	case s.host.Self().Booting:
		reply(controller.Syncing())
	default:
		reply(controller.Response{Status: api.OK, Payload: s.host.DigestKey(schema.WorkloadName(string(key)))})
	}
}

// complete validates a request's environment and adds the secrets and files of its base. It returns nil if the result
// is empty.
func (s *secrets) complete(request api.EnvironmentRequest) ([]byte, error) {
	e, err := workload.DecodeEnvironment(request.Plain)
	if err != nil {
		return nil, err
	}

	if request.Base != [32]byte{} {
		base, err := s.openEnvironment(schema.WorkloadName(request.Key), request.Base)
		if err != nil {
			return nil, errors.New("env_digest names secrets and files that this host does not have; " +
				"replace it with secret and file lines")
		}

		base.Replace(e.Files)
		e.Variables, e.Files = append(e.Variables, base.Variables...), base.Files
	}

	if e.IsEmpty() {
		return nil, nil
	}

	return workload.EncodeEnvironment(e)
}

func (s *secrets) openEnvironment(name string, digest [32]byte) (*workload.Environment, error) {
	plain, err := s.bodies.Open(blobs.ID{Workload: name, Digest: digest})
	if err != nil {
		return nil, err
	}
	return workload.DecodeEnvironment(plain)
}

// available reports whether this cell has the environment that a spec names, if any.
func (s *secrets) available(key string, spec *workload.Spec) bool {
	return spec.EnvironmentDigest == [32]byte{} ||
		s.bodies.Has(blobs.ID{Workload: schema.WorkloadName(key), Digest: spec.EnvironmentDigest})
}

// fillEnvironment attaches the decrypted environment to an action and reports false if it is unavailable.
func (s *secrets) fillEnvironment(action *runstate.Action) bool {
	spec, err := workload.Decode(action.Spec)
	if err != nil || spec.EnvironmentDigest == ([32]byte{}) {
		return true
	}
	action.Environment, err = s.openEnvironment(schema.WorkloadName(action.Key), spec.EnvironmentDigest)
	return err == nil
}

// Reveal implements controller.WriteHooks.
func (s *secrets) Reveal(key string, value []byte) (secretNames []string, launch []byte) {
	spec, err := workload.Decode(value)
	if err != nil || spec.EnvironmentDigest == ([32]byte{}) {
		return nil, nil
	}

	environment, err := s.openEnvironment(schema.WorkloadName(key), spec.EnvironmentDigest)
	if err != nil {
		return []string{err.Error()}, nil
	}

	return environment.Names(), environment.Launch
}

// waitsForEnvironment returns the reason why a workload cannot start, or "" if its environment is not the cause.
func (s *secrets) waitsForEnvironment(view *workloadView) string {
	if view.spec == nil || s.available(view.key, view.spec) {
		return ""
	}
	return "waiting: " + blobs.ErrMissing.Error()
}

// Export returns a spec's decrypted environment, so that it can be imported into another cluster.
func (s *secrets) Export(key string, value []byte) []byte {
	if !schema.IsWorkload([]byte(key)) {
		return nil
	}

	spec, err := workload.Decode(value)
	if err != nil || spec.EnvironmentDigest == ([32]byte{}) {
		return nil
	}

	environment, err := s.openEnvironment(schema.WorkloadName(key), spec.EnvironmentDigest)
	if err != nil {
		return nil
	}

	plain, err := workload.EncodeEnvironment(environment)
	if err != nil {
		return nil
	}

	return plain
}

// Import encrypts an exported environment with this cluster's key, which changes its digest.
func (s *secrets) Import(key string, original, plain []byte) []byte {
	spec, err := workload.Decode(original)
	if plain == nil || err != nil {
		return original
	}

	name := schema.WorkloadName(key)
	digest, sealed := s.host.Seal(name, plain)
	spec.EnvironmentDigest = digest
	value, err := workload.Encode(spec)
	if err != nil {
		return original
	}

	s.bodies.Keep(blobs.ID{Workload: name, Digest: digest}, sealed, func(error) {})
	return value
}

// undoneRotations returns the secrets to which an automatic rollback has given their old values.
func (s *secrets) undoneRotations(view *workloadView) []string {
	if !view.held || view.spec.EnvironmentDigest == view.wanted.EnvironmentDigest {
		return nil
	}

	running, runningErr := s.openEnvironment(view.name, view.spec.EnvironmentDigest)
	applied, appliedErr := s.openEnvironment(view.name, view.wanted.EnvironmentDigest)
	if runningErr != nil || appliedErr != nil {
		return nil
	}

	return running.KeepSecrets(applied)
}
