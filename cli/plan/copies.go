package plan

import (
	"fmt"
	"slices"
	"strings"

	"colloid.net/cli/accept"
	"colloid.net/internal/workload"
)

// Copy is a file or a directory of a host that a container gets as a read-only copy.
type Copy struct {
	Source   string   `json:"source"`   // absolute
	Named    string   `json:"named"`    // Source as the Compose file spells it
	Resolved string   `json:"resolved"` // where Source led when the operator admitted it
	IsLink   bool     `json:"link,omitempty"`
	Target   string   `json:"target"`
	Hidden   []string `json:"hidden,omitempty"` // the paths below Target that other mounts cover
	// HasOwnMode is set for a single file whose mode and owner come from the Compose file, and not from Source.
	HasOwnMode bool   `json:"own_mode,omitempty"`
	Hash       string `json:"hash"` // of the files that were last sent

	// IsKept says that the files are the stored ones, because this command could not read Source.
	IsKept bool `json:"kept,omitempty"`
	// IsImported is set for an absolute path that this host has not sent before.
	IsImported bool `json:"-"`
	// Consent is the permission that the operator has yet to give.
	Consent Consent `json:"-"`
}

// Consent is the permission that a copy of an absolute path needs.
type Consent int

// The kinds of consent.
const (
	ConsentGiven     Consent = iota
	ConsentToImport          // --import-from or --allow-path
	ConsentToThePath         // only --allow-path, because the path is sensitive
)

// Covers reports whether a path in the container belongs to the copy.
func (c Copy) Covers(path string) bool {
	isIn := func(directory string) bool { return workload.IsWithin(path, directory) }
	return isIn(c.Target) && !slices.ContainsFunc(c.Hidden, isIn)
}

// FilesIn returns those files of an environment that belong to the copy.
func (c Copy) FilesIn(e *workload.Environment) []workload.File {
	return slices.DeleteFunc(slices.Clone(e.Files), func(f workload.File) bool { return !c.Covers(f.Path) })
}

// undoEdits replaces the containers if a definition differs from the stored workload only by edits. The hosts would change the
// files in place, and a program would go on with the configuration that it has read.
func (st *Step) undoEdits(old *workload.Spec) {
	hasOtherFiles := st.Spec.EnvironmentDigest != old.EnvironmentDigest
	st.undoesEdits = hasOtherFiles && st.Spec.ReleaseEnvironment() == old.ReleaseEnvironment()
	if st.undoesEdits && st.Spec.InstanceDigest() == old.InstanceDigest() && !st.Spec.Job {
		st.Spec.Generation++
	}
}

// OnlyAdoptsEdits reports whether a step would only make a release of the files that the workload has got through edits.
func (st *Step) OnlyAdoptsEdits() bool {
	differs := func(old revision) bool {
		adopted := *old.Unedited()
		adopted.EnvironmentDigest = old.EnvironmentDigest
		return !workload.SameDefinition(&adopted, st.Spec)
	}
	return len(st.previous) > 0 && !slices.ContainsFunc(st.previous, differs)
}

// checkEdits keeps a file from another machine from undoing the edits on a host, such as a renewed certificate.
func checkEdits(_ *judge, st *Step) []accept.Refusal {
	losesEdit := func(old revision) bool {
		return old.MayHaveEdit() && old.EnvironmentDigest != st.Spec.EnvironmentDigest && old.EnvironmentDigest != st.CoversEdits
	}
	if !st.Origin.isFile() || !slices.ContainsFunc(st.previous, losesEdit) {
		return nil
	}

	const pathsShown = 5
	paths := strings.Join(st.LostEdits[:min(len(st.LostEdits), pathsShown)], ", ")
	switch {
	case len(st.LostEdits) == 0:
		paths = "its files"
	case len(st.LostEdits) > pathsShown:
		paths += " and more"
	}

	r := accept.Refusal{Kind: accept.DiscardEdits, Object: st.Name()}
	if slices.ContainsFunc(st.previous, revision.HasRestoredEdit) {
		r.Cause = fmt.Sprintf("%s: this would replace %s, and the backup had changes that were made on a host", st.Name(), paths)
		r.Remedy = "Get the deployed files with `colloid cp`."
	} else {
		r.Cause = fmt.Sprintf("%s: this would discard the changes that were made to %s on a host", st.Name(), paths)
		r.Remedy = "Get the deployed files with `colloid cp`, or run the command as root on that host."
	}
	return []accept.Refusal{r}
}
