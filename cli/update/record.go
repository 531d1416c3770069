package update

import (
	"cmp"
	"encoding/json"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"time"

	"colloid.net/cli/client"
	"colloid.net/cli/client/paths"
	"colloid.net/cli/exit"
	"colloid.net/internal/safepath"
	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
)

// record is what this host remembers about the updates of one project.
type record struct {
	// Nightly is set while the timer updates the project.
	Nightly *settings `json:"nightly,omitempty"`
	// Seen has, by key, the workloads whose tag has moved.
	Seen map[string]sighting `json:"seen,omitempty"`
	// Tried is when the last rehearsal or deploy began, and Failed when one last failed, unless a later one has worked.
	Tried  time.Time `json:"tried,omitzero"`
	Failed time.Time `json:"failed,omitzero"`
	// Problem is the cause of the project's alarm.
	Problem *api.UpdateProblem `json:"problem,omitempty"`

	// Volumes has the volumes of the copy. Each is listed before it exists, and no other is ever deleted.
	Volumes []string `json:"volumes,omitempty"`
	// Approved is the update that production may get, or is getting.
	Approved *approval `json:"approved,omitempty"`
}

// sighting says for how long a workload has been behind its tag.
type sighting struct {
	Digest      string    `json:"digest"`
	Since       time.Time `json:"since"` // the tag has had Digest
	Deployed    string    `json:"deployed"`
	BehindSince time.Time `json:"behind_since"` // the tag has had any other than Deployed
}

// approval is an update that has passed its rehearsal, or that needs none.
type approval struct {
	Images []Image `json:"images"`
	// Definitions has the DefinitionDigest of each workload before the update, by key.
	Definitions map[string]uint64 `json:"definitions"`
	// Release is the number of the release that the update follows.
	Release  uint32        `json:"release"`
	Took     time.Duration `json:"took"` // by the copy's update
	HasBegun bool          `json:"has_begun,omitempty"`
}

const recordSuffix = ".json"

// directoryOf returns the directory of this host's records. A cell in $COLLOID_DIR has one of its own.
func directoryOf(a *client.App) string {
	return filepath.Join(cmp.Or(a.Variable(paths.EnvironmentDirectory), paths.SystemDirectory), "updates")
}

// recordedProjects returns the projects that have a record.
func recordedProjects(a *client.App) (projects []string, err error) {
	entries, err := os.ReadDir(directoryOf(a))
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}

	for _, entry := range entries {
		if project, isRecord := strings.CutSuffix(entry.Name(), recordSuffix); isRecord && workload.ValidName(project) {
			projects = append(projects, project)
		}
	}
	return projects, err
}

func (r *run) recordPath() string { return filepath.Join(directoryOf(r.app), r.Project+recordSuffix) }

func (r *run) load() error {
	text, err := os.ReadFile(r.recordPath())
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err == nil {
		err = json.Unmarshal(text, &r.record)
	}
	if err != nil {
		return exit.Errorf(exit.Failed, "cannot read %s: %w\n  Delete that file, and set up the project's nightly updates again.", r.recordPath(), err)
	}
	return nil
}

// save makes the record survive a power cut.
func (r *run) save() error {
	text, err := json.MarshalIndent(r.record, "", "  ")
	if err == nil {
		err = safepath.WriteFile(r.recordPath(), text, 0o600)
	}
	if err != nil {
		return exit.Wrap("record the update of "+r.Project, err)
	}
	return nil
}
