package api

import "time"

// CodeNoteUpdate needs write access. It takes an UpdateNote in JSON, which replaces the project's earlier one.
const CodeNoteUpdate Code = 0x4f

// UpdateNote is what `colloid update` has last reported about a project.
type UpdateNote struct {
	Project string `json:"project"`
	// IsNightly is set if a host's timer updates the project.
	IsNightly bool `json:"nightly,omitempty"`
	// Checked is when the command has last looked for new images.
	Checked time.Time      `json:"checked"`
	Problem *UpdateProblem `json:"problem,omitempty"`
}

// UpdateProblem is the cause of an alarm, which lasts for as long as the workload has the version.
type UpdateProblem struct {
	Workload string `json:"workload"` // a key
	Version  string `json:"version"`  // see WorkloadStatus.Digest
	Text     string `json:"text"`
	// WayBack is set if production has the images that fail. It is the number of the release from before the update.
	WayBack uint32 `json:"way_back,omitempty"`
}

// IsCritical reports whether production has the images that fail.
func (p *UpdateProblem) IsCritical() bool { return p.WayBack != 0 }
