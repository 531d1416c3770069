package cell

import (
	"encoding/binary"
	"fmt"
	"slices"

	"colloid.net/ipc/api"
	"colloid.net/meshd/placement"
	"colloid.net/meshd/reconcile"
	"colloid.net/meshd/seal"
	"colloid.net/meshd/state"
	"colloid.net/meshd/wire"
	"colloid.net/workload"
)

// environmentID returns the digest prefix used in keys.
func environmentID(digest [32]byte) uint64 { return binary.BigEndian.Uint64(digest[:]) }

// partSizeMax is the number of sealed bytes per key, after the one-byte part count.
const partSizeMax = wire.ValueMax - 1

// environmentCommand seals a workload's secrets and files and stores them, unless only the digest is requested. The
// plaintext is never logged or stored.
func (c *Cell) environmentCommand(payload []byte, reply func(Response)) {
	request, err := api.ParseEnvironmentRequest(payload)
	if err != nil {
		reply(failure(api.ErrorInvalid, err.Error()))
		return
	}
	if !state.IsWorkload([]byte(request.Key)) {
		reply(failure(api.ErrorInvalid, fmt.Sprintf("%.80q is not a workload key", request.Key)))
		return
	}
	if _, err := workload.DecodeEnvironment(request.Plain); err != nil {
		reply(failure(api.ErrorInvalid, request.Key+": "+err.Error()))
		return
	}
	if c.phase == Booting {
		reply(failure(api.ErrorBusy, "this cell is still syncing with the cluster: try again in a moment"))
		return
	}
	name := state.WorkloadName(request.Key)
	digest, sealed := seal.SealEnvironment(c.cluster.Key, name, request.Plain)
	done := Response{Status: api.OK, Payload: digest[:]}
	if _, err := c.openEnvironment(name, digest); err == nil || !request.Store {
		reply(done)
		return
	}
	keys, values := environmentParts(name, digest, sealed)
	if c.store.Len()+len(keys) > c.keyLimit() {
		reply(failure(api.ErrorNoSpace, fmt.Sprintf("%s: the cluster holds %d keys, 90 %% of its smallest cell's limit",
			request.Key, c.store.Len())))
		return
	}
	c.storeParts(request.Key, keys, values, func(failed error) {
		if failed != nil {
			reply(writeFailure(request.Key, failed))
			return
		}
		reply(done)
	})
}

// storeParts writes all parts and calls done once they are durable and visible.
func (c *Cell) storeParts(key string, keys []string, values [][]byte, done func(error)) {
	waiting := len(keys)
	var failed error
	for i := range keys {
		c.operatorWrite(keys[i], values[i], func(err error) {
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
		panic(fmt.Sprintf("cell: sealed environment of %d bytes", len(sealed)))
	}
	for part := range count {
		share := sealed[part*partSizeMax : min((part+1)*partSizeMax, len(sealed))]
		keys = append(keys, state.EnvironmentKey(name, environmentID(digest), part))
		values = append(values, append([]byte{byte(count)}, share...))
	}
	return keys, values
}

// openEnvironment reassembles and decrypts an environment. It fails if a part is missing or the digest does not match.
func (c *Cell) openEnvironment(name string, digest [32]byte) (*workload.Environment, error) {
	var sealed []byte
	for part, count := 0, 1; part < count; part++ {
		value, ok := c.newest([]byte(state.EnvironmentKey(name, environmentID(digest), part)))
		if !ok {
			return nil, fmt.Errorf("part %d of its secrets and files has not arrived", part+1)
		}
		count = int(value[0])
		if count < 1 || count > state.EnvironmentPartsMax {
			return nil, seal.ErrEnvironment
		}
		sealed = append(sealed, value[1:]...)
	}
	plain, err := seal.OpenEnvironment(c.cluster.Key, name, digest, sealed)
	if err != nil {
		return nil, err
	}
	return workload.DecodeEnvironment(plain)
}

// startable reports whether the workload's environment has been replicated to this cell.
func (c *Cell) startable(w *placement.Workload) bool {
	if w.Spec.EnvironmentDigest == ([32]byte{}) {
		return true
	}
	_, err := c.openEnvironment(state.WorkloadName(w.Key), w.Spec.EnvironmentDigest)
	return err == nil
}

// fillEnvironment attaches the decrypted environment to an action and reports false if it is unavailable. A failover
// candidate's prefetch gets no secrets; a prefetch for an update does, so that host policy can check them.
func (c *Cell) fillEnvironment(action *reconcile.Action) bool {
	if action.Kind == reconcile.Stop || action.Kind == reconcile.Withdraw {
		return true
	}
	if p, _ := c.reconciler.Preparation(action.ID); action.Kind == reconcile.Prepare && !p.ForUpdate {
		return true
	}
	spec, err := workload.Decode(action.Spec)
	if err != nil || spec.EnvironmentDigest == ([32]byte{}) {
		return true
	}
	action.Environment, err = c.openEnvironment(state.WorkloadName(action.Key), spec.EnvironmentDigest)
	return err == nil
}

// environmentNames lists the names, but not the values, in a spec's environment.
func (c *Cell) environmentNames(key string, value []byte) []string {
	spec, err := workload.Decode(value)
	if err != nil || spec.EnvironmentDigest == ([32]byte{}) {
		return nil
	}
	environment, err := c.openEnvironment(state.WorkloadName(key), spec.EnvironmentDigest)
	if err != nil {
		return []string{"secrets and files: " + err.Error()}
	}
	return environment.Names()
}

// waitsForEnvironment returns the reason a workload's environment is unavailable, or "".
func (c *Cell) waitsForEnvironment(view *workloadView) string {
	if view.spec == nil || view.spec.EnvironmentDigest == ([32]byte{}) {
		return ""
	}
	if _, err := c.openEnvironment(state.WorkloadName(view.key), view.spec.EnvironmentDigest); err != nil {
		return "waits: " + err.Error()
	}
	return ""
}

// carriedEnvironment returns the plaintext environment of a spec being imported into another cluster.
func (c *Cell) carriedEnvironment(key string, value []byte) []byte {
	if !state.IsWorkload([]byte(key)) {
		return nil
	}
	spec, err := workload.Decode(value)
	if err != nil || spec.EnvironmentDigest == ([32]byte{}) {
		return nil
	}
	environment, err := c.openEnvironment(state.WorkloadName(key), spec.EnvironmentDigest)
	if err != nil {
		return nil
	}
	plain, err := workload.EncodeEnvironment(environment)
	if err != nil {
		return nil
	}
	return plain
}

// reseal encrypts an imported environment with this cluster's key, which changes its digest.
func (c *Cell) reseal(key carriedKey) carriedKey {
	spec, err := workload.Decode(key.value)
	if key.environment == nil || err != nil {
		return key
	}
	name := state.WorkloadName(key.name)
	digest, sealed := seal.SealEnvironment(c.cluster.Key, name, key.environment)
	spec.EnvironmentDigest = digest
	value, err := workload.Encode(spec)
	if err != nil {
		return key
	}
	keys, values := environmentParts(name, digest, sealed)
	for i := range keys {
		c.publish(keys[i], slices.Clone(values[i]))
	}
	key.value = value
	return key
}
