package sim

import (
	"crypto/sha256"
	"encoding/binary"
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"time"

	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
	"colloid.net/meshd/cell"
	"colloid.net/meshd/clock"
	"colloid.net/meshd/mesh/seal"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/schema"
	"colloid.net/meshd/workloads/runstate"
)

// Path prefixes of misbehaving programs.
const (
	imageCrashes = "/bin/crashes" // always exits immediately
	imageHangs   = "/bin/hangs"   // runs and never becomes ready
	imageLingers = "/bin/lingers" // works, but uses its whole stop grace period
	imageFades   = "/bin/fades"   // becomes ready, and crashes after fadesAfter
	imageQuits   = "/bin/quits"   // becomes ready, and exits with code 0 after quitsAfter
	imageSlow    = "/bin/slow"    // works, but needs slowStart to become ready
	imageWarms   = "/bin/warms"   // works, but needs warmStart to become ready
	imageBatch   = "/bin/batch"   // like imageQuits, but runs for batchTime
	imageNeeds   = "/bin/needs"   // works, but exits while one of its dependencies has no ready instance
)

const (
	fadesAfter = 8 * time.Second
	quitsAfter = 3 * time.Second
	slowStart  = 170 * time.Second
	warmStart  = 35 * time.Second
	batchTime  = 90 * time.Second
)

// works reports whether a program becomes ready and stays so.
func works(image string) bool {
	return !isProgram(image, imageCrashes, imageHangs, imageFades, imageQuits, imageBatch)
}

// finishes reports whether a spec is a job whose program ends by itself, and is not restarted then.
func finishes(spec *workload.Spec) bool {
	succeeds := isProgram(spec.Image, imageQuits, imageBatch)
	failsForGood := isProgram(spec.Image, imageCrashes, imageFades) && spec.Restart == workload.RestartNever
	return spec.Job && (succeeds || failsForGood)
}

// isProgram reports whether an image is one of the given misbehaving programs.
func isProgram(image string, programs ...string) bool {
	return slices.ContainsFunc(programs, func(program string) bool { return strings.HasPrefix(bare(image), program) })
}

// programRegistry, followed by the path of a program, names a container image that behaves like the program.
const programRegistry = "programs.example"

// bare strips programRegistry, and the module URL decoration added by Fault.spec.
func bare(image string) string {
	image = strings.TrimPrefix(image, programRegistry)
	return strings.TrimSuffix(strings.TrimPrefix(image, "file://"), ".wasm")
}

// program returns the program path in a spec.
func program(spec []byte) string { return decoded(spec).Image }

// decoded returns the spec in a value. It is empty for a deletion.
func decoded(value []byte) *workload.Spec {
	spec, err := workload.Decode(value)
	if err != nil {
		return new(workload.Spec)
	}
	return spec
}

// RolloutSpec encodes a process workload that is rolled back when an update fails.
func RolloutSpec(replicas int, image string, update workload.Update) []byte {
	raw, err := workload.Encode(&workload.Spec{
		Runtime: workload.RuntimeProcess, Replicas: uint16(replicas), Image: image, Update: update,
	})
	if err != nil {
		panic("sim: " + err.Error())
	}
	return raw
}

// Drain starts or cancels a drain of target through this node.
func (n *Node) Drain(target *Node, wantDrained bool) { n.drain(target, wantDrained, false, nil) }

func (n *Node) drain(target *Node, wantDrained, abandon bool, done func(cell.Response)) {
	flag := byte(0)
	target.emptied = true
	switch {
	case wantDrained && abandon:
		flag = 2
	case wantDrained:
		flag = 1
	}

	n.terminal().setDrain(target.ID(), flag, func(r cell.Response) {
		n.world.Tracef("n%d drain n%d %t: %d %s", n.Index, target.Index, wantDrained, r.Status, r.Text)
		if done != nil {
			done(r)
		}
	})
}

func drainRequest(id wire.CellID, flag byte) cell.Request {
	return cell.Request{Code: api.CodeDrain, Payload: append(binary.BigEndian.AppendUint64(nil, uint64(id)), flag)}
}

// specify stores a fault's secrets and then builds its spec, as the CLI does.
func (n *Node) specify(f *Fault, done func(value []byte)) {
	spec := f.spec()
	if f.Shape.Volume && n.world.options.Synchronous {
		spec.Replication = workload.ReplicationSync
	}
	if n.world.options.Releases && spec.Runtime != workload.RuntimeProcess {
		spec.ImageDigest = sha256.Sum256([]byte(spec.Image))
		n.copier.push(spec.ImageDigest)
	}

	finish := func() {
		value, err := workload.Encode(spec)
		if err != nil {
			panic(fmt.Sprintf("sim: %v: %v", f, err))
		}
		done(value)
	}
	if f.Shape.Secret == 0 && !f.Shape.Files {
		finish()
		return
	}

	n.Environment(f.Key, f.Shape.environment(), true, func(digest [32]byte) {
		spec.EnvironmentDigest = digest
		n.next(finish)
	})
}

// Environment seals an environment at the node; done gets its digest.
func (n *Node) Environment(key string, e *workload.Environment, store bool, done func(digest [32]byte)) {
	plain, err := workload.EncodeEnvironment(e)
	if err != nil {
		panic("sim: " + err.Error())
	}

	request := api.EnvironmentRequest{Store: store, Key: key, Plain: plain}
	n.Command(cell.Request{Code: api.CodeEnvironment, Payload: request.Append(nil)}, func(r cell.Response) {
		n.world.Tracef("n%d seals the environment of %s: %d %s", n.Index, key, r.Status, r.Text)
		if r.Status == api.OK && done != nil {
			done([32]byte(r.Payload))
		}
	})
}

// Workload returns the node's status of a workload, or the zero value.
func (n *Node) Workload(key string) (found api.WorkloadStatus) {
	for _, w := range n.status().Workloads {
		if w.Key == key {
			found = w
		}
	}
	return found
}

// status returns the cell's status, which is empty if the cell does not answer.
func (n *Node) status() (status api.Status) {
	n.Command(cell.Request{Code: api.CodeStatus}, func(r cell.Response) { _ = json.Unmarshal(r.Payload, &status) })
	return status
}

func showWorkloads(n *Node) string {
	var parts []string
	n.input(func(now clock.Instant) {
		n.cell.Command(now, cell.Request{Code: api.CodeStatus}, func(r cell.Response) {
			var status api.Status
			if json.Unmarshal(r.Payload, &status) != nil {
				return
			}

			for _, w := range status.Workloads {
				text := fmt.Sprintf("%s %s %d/%d %s", w.Key, w.State, w.Ready, w.Replicas, program(n.encoded(w)))
				if w.Reason != "" {
					text += " (" + w.Reason + ")"
				}
				parts = append(parts, text)
			}
		})
	})

	return strings.Join(parts, ", ")
}

// encoded returns the encoded spec that a workload status refers to.
func (n *Node) encoded(w api.WorkloadStatus) (raw []byte) {
	for _, key := range []string{w.Key, schema.RolloutKey(schema.WorkloadName(w.Key), schema.RolloutGood)} {
		register, found := n.desired().Get([]byte(key))
		if !found {
			continue
		}
		_, value, _ := register.Latest()
		if spec, err := workload.Decode(value); err == nil && fmt.Sprintf("%016x", spec.InstanceDigest()) == w.Digest {
			return value
		}
	}

	return nil
}

// faultFreeFor is the fault-free time after which a missing replica is blamed on the update.
const faultFreeFor = time.Minute

// undisturbed reports whether no fault has occurred recently. Operator writes do not count.
func (w *World) undisturbed() bool {
	if w.stormedWithin(faultFreeFor) || w.now < w.faultsEnd+faultFreeFor {
		return false
	}

	for _, n := range w.nodes {
		if n.QuietFor() < faultFreeFor || n.host.away || !n.activeInCluster() {
			return false
		}
	}

	return true
}

// checkEnvironments verifies that every instance starts with exactly its spec's environment.
func checkEnvironments() *Checker {
	return &Checker{Name: "ENVIRONMENT", Action: func(w *World, n *Node, action runstate.Action) error {
		if action.Kind != runstate.Start {
			return nil
		}

		spec, err := workload.Decode(action.Spec)
		if action.Environment != nil {
			w.examined("ENVIRONMENT")
		}
		if err != nil || !isNamed(n, spec.EnvironmentDigest, action) {
			return fmt.Errorf("n%d starts %s with an environment that does not match its spec", n.Index, action.Key)
		}

		return nil
	}}
}

// isNamed reports whether the action's environment matches digest. During a cluster change the key on disk differs, so
// only its presence is checked.
func isNamed(n *Node, digest [32]byte, action runstate.Action) bool {
	if action.Environment == nil || digest == [32]byte{} {
		return action.Environment == nil && digest == [32]byte{}
	}

	plain, err := workload.EncodeEnvironment(action.Environment)
	if err != nil {
		return false
	}

	key := n.disk.cluster.Key
	return n.world.exempt(seal.ClusterID(key) != n.cell.ClusterID(), "ENVIRONMENT, the cell is changing clusters") ||
		seal.EnvironmentDigest(key, schema.WorkloadName(action.Key), plain) == digest
}
