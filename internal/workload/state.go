package workload

import "time"

// State is the part of a [Spec] that programs keep. The configuration text has no keys for it, and it outlasts a change of the
// definition: see [Spec.Inherit].
type State struct {
	// Generation is incremented to replace the instances, as by `colloid restart`.
	Generation uint8
	// Recreation is incremented to replace the containers together with their writable layers, as by `colloid down`.
	Recreation uint8
	// Incarnation tells a workload from a deleted one with the same name.
	Incarnation uint16
	// HasImplicitVolumes is set once the service mounts a volume that its file does not name so. A CLI that lacks this field
	// would start the service without that data, so hosts refuse a spec that clears it.
	HasImplicitVolumes bool
	// Edition is the CurrentEdition of the CLI that created a Compose service. It counts for InstanceDigest, because an older
	// host cannot leave it out.
	Edition uint8
	// MayBeTask marks a Compose service that was created without the key restart; see [Spec.LooksLikeTask]. It counts for
	// InstanceDigest, because an older host cannot leave it out.
	MayBeTask bool
	// Spellings has the chosen names of the service's volumes and networks, as its Compose file writes them.
	Spellings []Spelling
	// Direct gives a proxy its ProxyPorts as ordinary published ports, in front of the edges. The cluster then has no routes.
	Direct bool
	Stop
	// Grace applies to the instances that the write of this spec ends, in place of their StopGraceSeconds. The next write resets it.
	Grace Grace
	// MovedImage lasts for as long as the definition names the same image.
	MovedImage MovedImage
	Marks      Marks

	// RestoreID identifies the last restore of the project, or is 0. A later one has a higher ID, and ends all revisions with
	// a lower one for good.
	RestoreID uint64
	Restore   Restore

	// Client is set by `colloid run`: the ClientDigest of a token. The job starts when a client presents that token,
	// and then has the client's standard streams instead of a log.
	Client string
	// FilesOf is set, besides Client, by `colloid cp`: the key of the service whose mounts the job has. The job runs only the
	// copy that a grant for that service describes.
	FilesOf string
	// IsRehearsal marks a workload of the copy that `colloid update` makes. It reaches nothing but that copy, raises no alarm,
	// and has no backups.
	IsRehearsal bool
	// Run is set by meshd in place of Schedule: the run of this instance, in minutes since 1970.
	Run uint32
}

// CurrentEdition rises when the CLI begins to act on lines of a Compose file that it used to ignore. A stored service of an
// earlier edition may have had such a line all along, so the line is no reason to replace its container.
const CurrentEdition = EditionJournal

// The editions, each named after the lines that it was the first to act on.
const (
	EditionLimits  = 1 // a limit of restarts, and the log driver none
	EditionJournal = 2 // the log driver journald
)

// Recreate replaces the containers of a service, as `colloid up --force-recreate` does. With paths of the host it increments both
// counters, which tells runnerd that this is neither `down` nor `restart`.
func (s *Spec) Recreate() {
	s.Recreation++
	if len(s.HostMounts) > 0 {
		s.Generation++
	}
}

// IsRecreatedSince reports whether Recreate has been called since the counters had the given values. The counters wrap around,
// and go back with an automatic rollback.
func (s *State) IsRecreatedSince(generation, recreation uint8) bool {
	return int8(s.Generation-generation) > 0 && int8(s.Recreation-recreation) > 0
}

// Stop is what `colloid stop` records for `colloid start`. It does not concern the instances.
type Stop struct {
	// StoppedReplicas and StoppedEveryCell hold the earlier values of Replicas and EveryCell.
	StoppedReplicas  uint16
	StoppedEveryCell bool
	// Down is set by `colloid down`. Under Docker Compose, the service would have no container to start or to restart.
	Down bool
	// Paused is set by `colloid pause`. Under Docker, the service's containers would still be listed as up.
	Paused bool
	// LastCells holds the ID of the cell on which each replica ran before it was last stopped, or 0. That cell has its
	// files, so it starts there if it can.
	LastCells []uint64
}

// Grace is the time that one command gives instances to stop, as with `colloid stop -t`. The zero value means that it has set none.
type Grace uint16

// GraceOf returns the grace of some seconds. As in Docker, 0 kills at once, and a negative number waits for as long as possible.
func GraceOf(seconds int) Grace {
	if seconds < 0 || seconds > StopGraceSecondsMax {
		seconds = StopGraceSecondsMax
	}
	return Grace(seconds + 1)
}

// Or returns the length of the grace, or another if there is none.
func (g Grace) Or(other time.Duration) time.Duration {
	if g == 0 {
		return other
	}
	return time.Duration(min(g-1, StopGraceSecondsMax)) * time.Second
}

// Inherit gives a new definition the state of the spec that it replaces. A definition without replicas leaves a stopped workload
// stopped. Any other says itself how many replicas run, or would run after a start.
func (s *Spec) Inherit(old *Spec) {
	own := s.Stop
	s.takeState(old)

	if s.Replicas > 0 || own.StoppedReplicas > 0 {
		own.LastCells = old.LastCells
		s.Stop = own
	}
}

// takeState copies the state of another revision. MovedImage stays if this revision has its own, or names another image.
func (s *Spec) takeState(other *Spec) {
	own := s.MovedImage
	s.State = other.State

	if own != (MovedImage{}) || s.Image != other.Image {
		s.MovedImage = own
	}
}

// SetReplicas sets the number of replicas, and forgets the number from before a stop.
func (s *Spec) SetReplicas(replicas uint16, everyCell bool) {
	if replicas != s.Replicas || everyCell != s.EveryCell {
		s.stopYielding()
	}

	s.Replicas = replicas
	s.EveryCell = everyCell
	s.Stop = Stop{LastCells: s.LastCells}
}

// ScaleTo is SetReplicas for a fixed number, which does not follow the number of cells.
func (s *Spec) ScaleTo(replicas uint16) { s.SetReplicas(replicas, false) }

// Stopped returns a spec as `colloid stop` leaves it.
func Stopped(running *Spec) *Spec {
	spec := new(*running)
	if spec.Replicas > 0 {
		spec.stopYielding()
		spec.StoppedReplicas = spec.Replicas
		spec.StoppedEveryCell = spec.EveryCell
		spec.Replicas = 0
		spec.EveryCell = false
	}

	return spec
}
