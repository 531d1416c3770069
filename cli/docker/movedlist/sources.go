package movedlist

// Source is a path of this host that has filled a volume in a move.
type Source struct {
	Volume       string `json:"volume"` // in the cluster
	Path         string `json:"path"`
	DockerVolume string `json:"docker_volume,omitempty"` // the volume of Docker whose directory the path is
	// IsStale is set if the path could not be live, and the operator has accepted that.
	IsStale bool `json:"stale,omitempty"`
}
