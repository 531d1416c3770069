package orchestrator

import (
	"encoding/binary"
	"fmt"
	"slices"

	"colloid.net/ipc/api"
	"colloid.net/meshd/controller"
	"colloid.net/meshd/placement"
	"colloid.net/meshd/reconcile"
	"colloid.net/meshd/seal"
	"colloid.net/meshd/state"
	"colloid.net/meshd/wire"
	"colloid.net/workload"
)

// secrets stores and opens the sealed environments of workloads.
type secrets struct{ host controller.Host }

// environmentID returns the digest prefix used in keys.
func environmentID(digest [32]byte) uint64 { return binary.BigEndian.Uint64(digest[:]) }

// partSizeMax is the number of sealed bytes per key, after the one-byte part count.
const partSizeMax = wire.ValueMax - 1

// environmentCommand seals a workload's secrets and files and stores them, unless only the digest is requested. The
// plaintext is never logged or stored.
func (s *secrets) environmentCommand(payload []byte, reply func(controller.Response)) {
	request, err := api.ParseEnvironmentRequest(payload)
	if err != nil {
		reply(controller.Failure(api.ErrorInvalid, err.Error()))
		return
	}
	if !state.IsWorkload([]byte(request.Key)) {
		reply(controller.Failure(api.ErrorInvalid, fmt.Sprintf("%.80q is not a workload key", request.Key)))
		return
	}
	if _, err := workload.DecodeEnvironment(request.Plain); err != nil {
		reply(controller.Failure(api.ErrorInvalid, request.Key+": "+err.Error()))
		return
	}
	if s.host.Self().Booting {
		reply(controller.Failure(api.ErrorBusy, "this cell is still syncing with the cluster: try again in a moment"))
		return
	}
	name := state.WorkloadName(request.Key)
	digest, sealed := s.host.Seal(name, request.Plain)
	done := controller.Response{Status: api.OK, Payload: digest[:]}
	if _, err := s.openEnvironment(name, digest); err == nil || !request.Store {
		reply(done)
		return
	}
	keys, values := environmentParts(name, digest, sealed)
	if used, limit := s.host.KeyQuota(); used+len(keys) > limit {
		reply(controller.Failure(api.ErrorNoSpace, fmt.Sprintf("%s: the cluster holds %d keys, 90 %% of its smallest cell's limit",
			request.Key, used)))
		return
	}
	s.storeParts(request.Key, keys, values, func(failed error) {
		if failed != nil {
			reply(s.host.WriteFailure(request.Key, failed))
			return
		}
		reply(done)
	})
}

// storeParts writes all parts and calls done once they are durable and visible.
func (s *secrets) storeParts(key string, keys []string, values [][]byte, done func(error)) {
	waiting := len(keys)
	var failed error
	for i := range keys {
		s.host.Write(keys[i], values[i], func(err error) {
			waiting--
			if err != nil {
				failed = err
			}
			if waiting == 0 {
				done(failed)
			}
		})
	}
}

// environmentParts splits a sealed environment across keys. Each value starts with the part count.
func environmentParts(name string, digest [32]byte, sealed []byte) (keys []string, values [][]byte) {
	count := (len(sealed) + partSizeMax - 1) / partSizeMax
	if count > state.EnvironmentPartsMax {
		panic(fmt.Sprintf("orchestrator: sealed environment of %d bytes", len(sealed)))
	}
	for part := range count {
		share := sealed[part*partSizeMax : min((part+1)*partSizeMax, len(sealed))]
		keys = append(keys, state.EnvironmentKey(name, environmentID(digest), part))
		values = append(values, append([]byte{byte(count)}, share...))
	}
	return keys, values
}

// openEnvironment reassembles and decrypts an environment. It fails if a part is missing or the digest does not match.
func (s *secrets) openEnvironment(name string, digest [32]byte) (*workload.Environment, error) {
	var sealed []byte
	for part, count := 0, 1; part < count; part++ {
		value, ok := s.host.Value(state.EnvironmentKey(name, environmentID(digest), part))
		if !ok {
			return nil, fmt.Errorf("part %d of its secrets and files has not arrived", part+1)
		}
		count = int(value[0])
		if count < 1 || count > state.EnvironmentPartsMax {
			return nil, seal.ErrEnvironment
		}
		sealed = append(sealed, value[1:]...)
	}
	plain, err := s.host.Open(name, digest, sealed)
	if err != nil {
		return nil, err
	}
	return workload.DecodeEnvironment(plain)
}

// startable reports whether the workload's environment has been replicated to this cell.
func (s *secrets) startable(w *placement.Workload) bool {
	if w.Spec.EnvironmentDigest == ([32]byte{}) {
		return true
	}
	_, err := s.openEnvironment(state.WorkloadName(w.Key), w.Spec.EnvironmentDigest)
	return err == nil
}

// fillEnvironment attaches the decrypted environment to an action and reports false if it is unavailable. A failover
// candidate's prefetch gets no secrets; a prefetch for an update does, so that host policy can check them.
func (o *Orchestrator) fillEnvironment(action *reconcile.Action) bool {
	if action.Kind == reconcile.Stop || action.Kind == reconcile.Withdraw {
		return true
	}
	if p, _ := o.reconciler.Preparation(action.ID); action.Kind == reconcile.Prepare && !p.ForUpdate {
		return true
	}
	spec, err := workload.Decode(action.Spec)
	if err != nil || spec.EnvironmentDigest == ([32]byte{}) {
		return true
	}
	action.Environment, err = o.secrets.openEnvironment(state.WorkloadName(action.Key), spec.EnvironmentDigest)
	return err == nil
}

// SecretNames tells people what is in the environment of a specification, without values.
func (s *secrets) SecretNames(key string, value []byte) []string {
	spec, err := workload.Decode(value)
	if err != nil || spec.EnvironmentDigest == ([32]byte{}) {
		return nil
	}
	environment, err := s.openEnvironment(state.WorkloadName(key), spec.EnvironmentDigest)
	if err != nil {
		return []string{"secrets and files: " + err.Error()}
	}
	return environment.Names()
}

// waitsForEnvironment returns the reason a workload's environment is unavailable, or "".
func (s *secrets) waitsForEnvironment(view *workloadView) string {
	if view.spec == nil || view.spec.EnvironmentDigest == ([32]byte{}) {
		return ""
	}
	if _, err := s.openEnvironment(state.WorkloadName(view.key), view.spec.EnvironmentDigest); err != nil {
		return "waits: " + err.Error()
	}
	return ""
}

// Export gives the plain environment of a specification that is taken into another cluster, whose key
// seals it anew.
func (s *secrets) Export(key string, value []byte) []byte {
	if !state.IsWorkload([]byte(key)) {
		return nil
	}
	spec, err := workload.Decode(value)
	if err != nil || spec.EnvironmentDigest == ([32]byte{}) {
		return nil
	}
	environment, err := s.openEnvironment(state.WorkloadName(key), spec.EnvironmentDigest)
	if err != nil {
		return nil
	}
	plain, err := workload.EncodeEnvironment(environment)
	if err != nil {
		return nil
	}
	return plain
}

// Import seals a carried environment with the key of this cluster, in which it has another digest.
func (s *secrets) Import(key string, original, plain []byte) []byte {
	spec, err := workload.Decode(original)
	if plain == nil || err != nil {
		return original
	}
	name := state.WorkloadName(key)
	digest, sealed := s.host.Seal(name, plain)
	spec.EnvironmentDigest = digest
	value, err := workload.Encode(spec)
	if err != nil {
		return original
	}
	keys, values := environmentParts(name, digest, sealed)
	for i := range keys {
		s.host.Publish(keys[i], slices.Clone(values[i]))
	}
	return value
}
