package workload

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
	// Direct gives a proxy its ProxyPorts as ordinary published ports, in front of the edges. The cluster then has no routes.
	Direct bool
	Stop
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
const CurrentEdition = 1

// Stop is what `colloid stop` records for `colloid start`. It does not concern the instances.
type Stop struct {
	// StoppedReplicas and StoppedEveryCell hold the earlier values of Replicas and EveryCell.
	StoppedReplicas  uint16
	StoppedEveryCell bool
	// Down is set by `colloid down`. Under Docker Compose, the service would have no container to start or to restart.
	Down bool
	// LastCells holds the ID of the cell on which each replica ran before it was last stopped, or 0. That cell has its
	// files, so it starts there if it can.
	LastCells []uint64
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
		spec.StoppedReplicas = spec.Replicas
		spec.StoppedEveryCell = spec.EveryCell
		spec.Replicas = 0
		spec.EveryCell = false
	}

	return spec
}
