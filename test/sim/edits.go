package sim

import (
	"bytes"
	"cmp"
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"time"

	"colloid.net/internal/dotdigest"
	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
	"colloid.net/meshd/cell"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/crdt"
	"colloid.net/meshd/store/schema"
	"colloid.net/meshd/workloads/blobs"
	"colloid.net/meshd/workloads/runstate"
)

// This file plays the sender of edits, and the commands that change an edited spec.

// editedPath is the file of Shape.Files.
const editedPath = "/etc/edited"

// The random scenarios whose seeds leave editsRemainder when divided by editsOneIn have edits.
const editsOneIn, editsRemainder = 13, 7

// addEdits turns the programs of some scenarios into containers with files, and edits those: at random, and just before other
// faults and writes. Like addRouters, it has its own random source.
func (s *Scenario) addEdits(verbs []Verb) {
	random := rand.New(rand.NewPCG(s.Seed, 0x6564697473))
	asked := len(verbs) < len(verbForms)/2
	if s.Seed%editsOneIn != editsRemainder && !asked {
		return
	}

	var keys []string
	for i := range s.Faults {
		if f := &s.Faults[i]; verbForms[f.Verb].value && !strings.HasPrefix(f.Key, schema.PrefixWasm) {
			if strings.HasPrefix(f.Image, "/") {
				f.Image = programRegistry + f.Image
			}
			f.Shape.Files = true
			keys = append(keys, f.Key)
		}
	}

	add := func(at time.Duration, key string) {
		verb := []Verb{Edit, Edit, Edit, Edit, Edit, Edit, Revert, Scale}[random.IntN(8)]
		if len(keys) > 0 && at > 0 && slices.Contains(verbs, verb) {
			key = cmp.Or(key, keys[random.IntN(len(keys))])
			s.Faults = append(s.Faults, Fault{At: at.Round(time.Millisecond), Verb: verb, Node: random.IntN(s.Cells), Key: key})
		}
	}

	for _, f := range s.Faults {
		add(f.At-time.Duration(random.IntN(8))*time.Millisecond, f.Key)
	}
	for at := time.Duration(0); at < s.Duration; at += time.Duration(random.ExpFloat64() * float64(20*time.Second)) {
		key := ""
		if len(keys) > 0 {
			key = keys[random.IntN(len(keys))]
		}
		for range 1 + random.IntN(2) { // two race with each other
			add(at, key)
		}
	}

	slices.SortStableFunc(s.Faults, func(a, b Fault) int { return cmp.Compare(a.At, b.At) })
}

// editState returns the cell's answer to api.CodeEditState.
func (n *Node) editState(key string) (state api.EditState) {
	state.Obstacle = "it does not exist"
	n.Command(cell.Request{Code: api.CodeEditState, Payload: []byte(key)}, func(r cell.Response) {
		if r.Status == api.OK {
			state = api.EditState{}
			_ = json.Unmarshal(r.Payload, &state)
		}
	})
	return state
}

// Edit gives a workload's file a new content, as the sender on a host does. It returns the obstacle, if there is one.
func (n *Node) Edit(key string, content []byte) (obstacle string) {
	state := n.editState(key)
	if state.Obstacle != "" {
		n.world.Tracef("n%d cannot edit %s: %s", n.Index, key, state.Obstacle)
		return state.Obstacle
	}

	spec, expect := n.stored(key)
	var e *workload.Environment
	n.Command(cell.Request{Code: api.CodeBackupEnvironment, Payload: append(spec.EnvironmentDigest[:], key...)}, func(r cell.Response) {
		e, _ = workload.DecodeEnvironment(r.Payload)
	})
	if e == nil {
		return "its files have not arrived"
	}

	e.Replace([]workload.File{{Path: editedPath, Mode: workload.FileModeDefault, Content: content}})
	n.Environment(key, e, true, func(digest [32]byte) {
		n.next(func() { n.replace(key, spec.Edited(digest, state.Yields), expect) })
	})
	return ""
}

// stored returns the only spec of a workload, or nil, and the digest with which a write replaces it.
func (n *Node) stored(key string) (spec *workload.Spec, expect uint64) {
	register, found := n.desired().Get([]byte(key))
	if !found {
		return nil, 0
	}

	if value, _, isSingle := prevailing(register); isSingle {
		spec, _ = workload.Decode(value)
	}
	return spec, register.DotDigest()
}

func (n *Node) replace(key string, spec *workload.Spec, expect uint64) {
	value, err := workload.Encode(spec)
	if err != nil {
		panic("sim: " + err.Error())
	}
	n.Set(key, value, expect, nil)
}

// applyEdit carries out the verbs that begin with a stored spec.
func (n *Node) applyEdit(f Fault) {
	w := n.world
	switch spec, expect := n.stored(f.Key); {
	case f.Verb == Edit:
		n.Edit(f.Key, fmt.Append(nil, w.now, n.Index))
	case spec == nil:
	case f.Verb == Revert && spec.HasEdit():
		n.replace(f.Key, workload.RolledBack(spec.Unedited(), spec), expect)
	case f.Verb == Scale && hasFixedReplicas(spec) && !isProgram(spec.Image, imageSlow):
		spec.ScaleTo(1 + spec.Replicas%3)
		n.replace(f.Key, spec, expect)
	}
}

// hasEdits reports whether any of a register's values has the record of an edit.
func hasEdits(r crdt.Register) bool {
	return slices.ContainsFunc(r.Values(), func(value []byte) bool { return decoded(value).Edit != workload.Edit{} })
}

// inConflict is like r.Conflicted, but an edit that has lost its race is no conflict.
func inConflict(r crdt.Register) bool {
	return r.Conflicted() && (!hasEdits(r) || needsChoice(r.Values()))
}

// prevailing returns the value of a register and the digest of its dots, without the edits that have lost a race.
func prevailing(r crdt.Register) (value []byte, dots uint64, isSingle bool) {
	if !r.Conflicted() || inConflict(r) {
		value, isSingle = r.Live()
		return value, r.DotDigest(), isSingle
	}

	var set dotdigest.Set
	value = workload.Contenders(r.Values(), bytes.Clone)[0]
	for dot, other, rest, ok := wire.NextEntry(r.Entries()); ok; dot, other, rest, ok = wire.NextEntry(rest) {
		if bytes.Equal(other, value) || decoded(other).Edit == (workload.Edit{}) {
			set.Add(uint64(dot.Actor), dot.Sequence)
		}
	}
	return value, set.Digest(), true
}

// editConduct says how a host's runnerd treats edits.
type editConduct struct {
	IgnoresEdits bool   // it drops them, and does not tell meshd
	EditError    string // if set, running containers fail to take their files
	OldProgram   string // if set, they report that program as waiting for a restart
}

// edit gives an instance the files of a start command, if those differ from its own.
func (h *host) edit(i *instance, action runstate.Action) {
	spec := decoded(action.Spec)
	if spec.EnvironmentDigest == i.runs.EnvironmentDigest || h.IgnoresEdits {
		return
	}

	i.runs = i.runs.Unedited()
	if spec.HasEdit() {
		i.runs = i.runs.Edited(spec.EnvironmentDigest, false)
	}

	i.spec, _ = workload.Encode(i.runs) // it was valid with the other files
	h.node.world.Tracef("n%d edits the files of %s", h.node.Index, i.key)
	if !i.takesNoEdits && h.EditError == "" {
		i.edit = spec.EditID()
	}
}

// editStopsWithin is the time after an edit in which a stop is blamed on it, unless something else has happened as recently.
const editStopsWithin = 10 * time.Second

// checkEdits verifies that an edit stops nothing, and that every container ends with the files of the spec in effect.
// checkRemoval has the third part of the rule.
func checkEdits() *Checker {
	edited := map[*instance]time.Duration{} // when each instance was last edited at rest

	write := func(w *World, _ *Node, record *wire.Record) error {
		if key, value, ok := workloadIn(record); ok && decoded(value).Yields() {
			for _, i := range w.resting() {
				if i.key == key {
					w.examined("EDIT")
					edited[i] = w.now
				}
			}
		}
		return nil
	}

	action := func(w *World, n *Node, action runstate.Action) error {
		at, wasResting := edited[n.host.instances[action.ID]]
		hasOtherCause := w.changedAt > at-editStopsWithin || w.now > at+editStopsWithin
		if action.Kind == runstate.Stop && wasResting && !hasOtherCause {
			return fmt.Errorf("n%d stops %s after an edit", n.Index, action.Key)
		}
		return nil
	}

	return &Checker{Name: "EDIT", Write: write, Action: action, Settled: (*World).haveNewestFiles}
}

func (w *World) haveNewestFiles() error {
	for _, one := range w.firstUp().wanted() {
		if one.frozen || one.spec.Runtime != workload.RuntimeOCI {
			continue
		}

		for _, i := range w.instancesOf(one.hash) {
			isOver := i.state == runstate.Exited || i.state == runstate.Stopping
			if isOver || i.id.Digest != one.spec.InstanceDigest() {
				continue
			}

			if one.spec.HasEdit() {
				w.examined("EDIT")
			}
			if i.runs.EnvironmentDigest != one.spec.EnvironmentDigest || i.edit != one.spec.EditID() {
				return fmt.Errorf("%s on n%d has the files %.4x, want %.4x", i.key, i.node.Index, i.runs.EnvironmentDigest, one.spec.EnvironmentDigest)
			}
		}
	}

	return nil
}

// checkRemoval fails the run if a cell deletes files that an edited spec in its store, or one of its edited containers, needs.
func (n *Node) checkRemoval(id blobs.ID) {
	var needed [][32]byte
	n.desired().Walk("", func(r crdt.Register) bool {
		for _, value := range r.Values() {
			if schema.IsWorkload(r.Name()) && decoded(value).HasEdit() {
				needed = append(needed, decoded(value).Environments()...)
			}
		}
		return true
	})

	for _, i := range n.host.instances {
		if i.runs.HasEdit() && !n.host.away {
			needed = append(needed, i.runs.EnvironmentDigest)
		}
	}

	if slices.Contains(needed, id.Digest) {
		n.world.fail("EDIT", "n%d deletes files of %s that are in use", n.Index, id.Workload)
	}
}
