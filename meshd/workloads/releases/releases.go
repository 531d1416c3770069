// Package releases is the controller that keeps the history of each project.
//
// A release is one key, which names a body with the specs of all the project's workloads. Its ID is random, so releases
// never conflict. Every cell keeps that body and the secrets and files that it names. Nothing runs because of a release:
// a rollback is an ordinary write by an operator.
package releases

import (
	"cmp"
	"encoding/binary"
	"encoding/json"
	"maps"
	"slices"
	"strings"
	"time"

	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
	"colloid.net/meshd/clock"
	"colloid.net/meshd/controller"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/schema"
	"colloid.net/meshd/workloads/blobs"
)

const (
	// orphanGrace is how long releases outlive the last workload of their project. Keys arrive in any order.
	orphanGrace = 10 * time.Minute
)

// outcomes lists the outcomes by their stored number.
var outcomes = []api.ReleaseOutcome{api.ReleaseUnproven, api.ReleaseGood, api.ReleaseFailed}

// header is the value of a release's key, in big-endian order. The names in api.Release.Refused may follow, between spaces.
type header struct {
	Body    [32]byte // digest of an api.Release in JSON
	Number  uint32
	Outcome uint8 // an index of outcomes
}

func (h header) encode() []byte {
	value, _ := binary.Append(nil, binary.BigEndian, h) // it has a fixed size
	return value
}

// release mirrors one key.
type release struct {
	header
	project, id string
	writer      wire.CellID
	refused     []string
	images      [][32]byte    // empty until the body has arrived
	lastUsed    clock.Instant // when the project was last seen to have a workload
}

func (r *release) key() string    { return schema.ReleaseKey(r.project, r.id) }
func (r *release) body() blobs.ID { return blobs.ID{Workload: r.project, Digest: r.Body} }
func (r *release) isGood() bool   { return outcomes[r.Outcome] == api.ReleaseGood }
func (r *release) isPlan() bool   { return r.Number == 0 }

// Controller implements controller.Controller.
type Controller struct {
	controller.Base

	// IsRestoring reports whether a project still needs the plans of restores. If it is nil, none does.
	IsRestoring func(project string) bool

	host     controller.Host
	bodies   *blobs.Store
	inUse    func() map[string]bool
	projects map[string][]*release     // newest first
	updates  map[string]api.UpdateNote // by project
}

// New returns a controller. inUse returns the projects that have workloads, or nil if they are unknown.
// Register it after the store of bodies and the orchestrator.
func New(host controller.Host, bodies *blobs.Store, inUse func() map[string]bool) *Controller {
	c := &Controller{host: host, bodies: bodies, inUse: inUse}
	bodies.Claim = c.claim
	return c
}

// Registration describes the controller to the cell.
func (c *Controller) Registration() controller.Registration {
	return controller.Registration{
		Controller: c,
		Families:   []schema.FamilyID{schema.FamilyRelease},
		StatusPage: c.statusPage,
		Commands: map[api.Code]controller.Command{
			api.CodeReleases:      c.list,
			api.CodeRecordRelease: c.record,
			api.CodeNoteUpdate:    c.noteUpdate,
			api.CodeKeepSecrets:   c.keepSecrets,
			api.CodeRestorePlan:   c.restorePlan,
		},
	}
}

// Reset implements controller.Controller.
func (c *Controller) Reset() {
	c.projects, c.updates = map[string][]*release{}, map[string]api.UpdateNote{}
}

// KeyChanged implements controller.Controller.
func (c *Controller) KeyChanged(_ schema.FamilyID, name []byte) {
	if project, isNote := schema.SplitUpdates(string(name)); isNote {
		c.loadNote(project)
	}

	project, id, ok := schema.SplitRelease(string(name))
	if !ok {
		return
	}

	r := &release{project: project, id: id, lastUsed: c.host.Now()}
	list := slices.DeleteFunc(c.projects[project], func(other *release) bool { return other.id == id })
	c.bodies.SetReferences(r.key(), nil, 0)

	if register, found := c.host.Store().Get(name); found {
		dot, value, _ := register.Latest()
		size, err := binary.Decode(value, binary.BigEndian, &r.header)
		if err == nil && int(r.Outcome) < len(outcomes) {
			r.writer = dot.Actor
			r.refused = validRefusals(strings.Fields(string(value[size:])))
			c.load(r)
			list = append(list, r)
		}
	}

	slices.SortFunc(list, func(a, b *release) int { return cmp.Or(cmp.Compare(b.Number, a.Number), cmp.Compare(b.id, a.id)) })
	c.projects[project] = list
	if len(list) == 0 {
		delete(c.projects, project)
	}
}

// claim takes in a body that has arrived, and reports whether it describes a release.
func (c *Controller) claim(id blobs.ID) bool {
	for _, r := range c.projects[id.Workload] {
		if r.Body == id.Digest {
			return c.load(r)
		}
	}

	return false
}

// load keeps a release's body on this cell, and the environments that it names. It reports whether it could read it.
func (c *Controller) load(r *release) bool {
	described, ok := c.open(r)
	ids := []blobs.ID{r.body()}
	r.images = nil
	for _, revision := range described.Revisions {
		spec, err := workload.Decode(revision.Spec)
		if err != nil || workload.CheckKey(revision.Key, spec) != nil {
			continue
		}

		r.images = append(r.images, spec.ImageDigest)
		for _, digest := range spec.Environments() {
			ids = append(ids, blobs.ID{Workload: schema.WorkloadName(revision.Key), Digest: digest})
		}
	}

	c.bodies.SetReferences(r.key(), ids, r.writer)
	return ok
}

func (c *Controller) open(r *release) (described api.Release, ok bool) {
	plain, err := c.bodies.Open(r.body())
	if err != nil || json.Unmarshal(plain, &described) != nil || described.ID != r.id {
		return api.Release{}, false
	}

	described.Project = r.project
	described.Number = r.Number
	described.Outcome = outcomes[r.Outcome]
	described.Refused = r.refused
	return described, true
}

// PreviousGood returns the number of the last good release before a project's newest one, or 0.
func (c *Controller) PreviousGood(project string) uint32 {
	for i, r := range c.projects[project] {
		if i > 0 && r.isGood() {
			return r.Number
		}
	}
	return 0
}

// AddImages adds the images of all releases to a set. Those of each project's last good release are marked as needed.
func (c *Controller) AddImages(needed map[[32]byte]bool) {
	for _, list := range c.projects {
		lastGood := slices.IndexFunc(list, (*release).isGood)
		for i, r := range list {
			for _, image := range r.images {
				needed[image] = needed[image] || i == lastGood
			}
		}
	}
}

// Sweep implements controller.Controller. The first cell in service removes the releases of deleted projects, and the
// plans of restores that have ended.
func (c *Controller) Sweep() {
	if len(c.projects) == 0 {
		return
	}

	self, inUse := c.host.Self(), c.inUse()
	isInformed := inUse != nil && self.Authoritative && !self.Booting && !self.Isolated
	mayRemove := isInformed && c.firstInService() == self.ID
	for _, project := range slices.Sorted(maps.Keys(c.projects)) {
		for _, r := range slices.Clone(c.projects[project]) {
			isNeeded := inUse[project]
			if r.isPlan() {
				isNeeded = c.IsRestoring != nil && c.IsRestoring(project)
			}

			if isNeeded || !mayRemove {
				r.lastUsed = c.host.Now()
			} else if c.host.Now().Sub(r.lastUsed) > orphanGrace {
				c.host.Publish(r.key(), nil)
			}
		}

		if _, hasNote := c.updates[project]; hasNote && mayRemove && !inUse[project] {
			c.host.Publish(schema.UpdatesKey(project), nil)
		}
	}
}

func (c *Controller) firstInService() wire.CellID {
	for m := range c.host.Members() {
		if m.InService {
			return m.ID
		}
	}

	return 0
}
