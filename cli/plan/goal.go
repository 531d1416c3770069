package plan

import (
	"io/fs"
	"slices"

	"colloid.net/cli/accept"
	"colloid.net/internal/workload"
)

// Goal is the state that a command asks for. Workloads that it does not name stay as they are.
type Goal struct {
	// Workloads get a whole new definition.
	Workloads []Desired
	// Edits change workloads that exist.
	Edits []Edit
	// Delete has the keys of the workloads to delete. They need not exist.
	Delete []string
	// Orphans has the keys of the workloads that stay, although their project no longer defines them.
	Orphans []string

	// Force overrides the refusals that an operator may know better about, and overwrites concurrent changes.
	Force bool
	// Accepted lifts the refusals that have a kind. Force lifts none of those.
	Accepted accept.Set
	// Resolves is the digest of the concurrent values that the operator has seen, and that the goal's one workload replaces.
	Resolves string
	// Grace is the time that the instances which the goal ends get to stop, if the operator has set one.
	Grace workload.Grace
	// MayWait has the keys of the workloads that may start although a dependency is stopped. They run once that does.
	MayWait []string
	// RestoresData says that the workloads return together with their data.
	RestoresData bool
	// DeletesData says that the volumes of the deleted workloads are deleted next.
	DeletesData bool
	// CopyOf is the project whose data the workloads start with, or "".
	CopyOf string
	// Move is set if the workloads take over a project from Docker. The steps are then held, in the phase before their release.
	Move *Move
}

// Move identifies one attempt at a move from Docker.
type Move struct {
	ID  uint64 // see workload.State.RestoreID; all attempts share it
	Run uint32 // see workload.Restore
}

// Hold returns a spec as the attempt holds it in a phase.
func (m Move) Hold(spec *workload.Spec, phase workload.RestorePhase) *workload.Spec {
	held := *spec
	held.RestoreID = m.ID
	held.Restore = workload.Restore{Phase: phase, Run: m.Run, Plan: workload.MovePlan}
	return &held
}

// Keys returns the keys that the goal may write or delete.
func (g Goal) Keys() []string {
	keys := slices.Clone(g.Delete)
	for _, d := range g.Workloads {
		keys = append(keys, d.Key)
	}
	for _, e := range g.Edits {
		keys = append(keys, e.Key)
	}
	return keys
}

// Origin says where a definition comes from.
type Origin int

// Origins of a definition.
const (
	FromFile    Origin = iota // a native file, or the command line
	FromCompose               // a service of a Compose file
	FromBackup
	FromCluster // a release, or the stored workload
)

// isFile reports whether the operator has just written the definition, which then leaves choices to the planner.
func (o Origin) isFile() bool { return o == FromFile || o == FromCompose }

// Desired is the definition of one workload.
type Desired struct {
	Key string
	// Spec is the head that [workload.Split] returns, with the digests of its image and environment. Its state counts only
	// if the workload does not exist.
	Spec   *workload.Spec
	Origin Origin
	Place  string // for messages, such as file:line
	Notes  []Note

	Environment []byte   // the secrets and files in plaintext, or nil
	Launch      []byte   // the settings that workload.Split has moved out of Spec
	Base        [32]byte // the digest of a stored environment that Environment extends, or zero

	Starts    bool // a service that has exited runs again
	Reruns    bool // so does a job without a schedule that has completed
	Recreates bool // the workload gets new containers, even if its definition stays

	// MayBeTask is set for a Compose service without the key restart, unless it is known to keep running.
	MayBeTask bool
	// Spellings has the chosen names of the volumes and networks of a Compose service.
	Spellings []workload.Spelling

	IsInspected bool // the image's configuration has been read, so Spec.ImageVolumes is complete
	IsPushed    bool // no registry has the image

	// RegistryDigests has the digests under which a registry has the same image, if the cluster's differs.
	RegistryDigests [][32]byte
	// These change the workload's marks, unless they are zero; see [workload.Marks].
	ImageSource     workload.ImageSource
	FailedImages    []workload.FailedImage
	DeadlineSeconds uint16

	Mounts       []string          // the paths at which the file mounts anything
	Sources      map[string]Source // by the name of the volume
	AwaitsImport bool              // the workload must not start on a new volume before an import
	// UnreadGroups lists the unused volume groups that may have the data of a workload whose own group is new.
	UnreadGroups []string
	// MissingVolumes names the volumes that the file expects to exist, and that the cluster lacks.
	MissingVolumes []string
	// OldFiles has the anonymous volumes that would hide files of a new image. Renews names those that are emptied instead.
	OldFiles []OldFiles
	Renews   []string
	// Copies has the files and directories of this host that Environment includes.
	Copies []Copy
	// CoversEdits is the digest of stored files whose edits the definition keeps or supersedes. LostEdits has the paths of others.
	CoversEdits [32]byte
	LostEdits   []string
	// WasEdited is set if Environment comes from a backup, and includes an edit.
	WasEdited bool
	// Duplicates is the key of the service whose own program a one-off job runs, or "".
	Duplicates string
}

// Source is the directory or file that has the first content of a volume.
type Source struct {
	workload.Fill
	IsMissing bool // there is nothing to copy
	Type      SourceType
	Err       error // why it cannot be read
}

// SourceType is what a look at a [Source] has found.
type SourceType int

// The types of a source.
const (
	SourceUnseen SourceType = iota // it is missing or out of reach
	SourceDirectory
	SourceFile
)

// TypeOf returns the type of a source that exists.
func TypeOf(info fs.FileInfo) SourceType {
	if info.IsDir() {
		return SourceDirectory
	}
	return SourceFile
}

// Action is a change that needs no definition.
type Action int

// The actions of an [Edit].
const (
	Scale   Action = iota // set the number of replicas
	Stop                  // scale to 0, and remember the number of replicas
	Start                 // undo Stop, or run again what has exited
	Resume                // undo Stop, without repeating a job that has completed
	Restart               // replace the instances
	Down                  // like Stop, and the next start makes new containers
	Pause                 // like Stop, and the containers are listed as paused
	Take                  // keep one of the concurrent values; see Goal.Resolves
)

// Edit is an action on a stored workload.
type Edit struct {
	Key      string
	Action   Action
	Replicas uint16 // for Scale
	Value    int    // for Take: an index of the key's entries
}

// Edits returns the same action for each key.
func Edits(action Action, keys []string) (edits []Edit) {
	for _, key := range keys {
		edits = append(edits, Edit{Key: key, Action: action})
	}
	return edits
}
