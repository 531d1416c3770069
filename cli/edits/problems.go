package edits

import (
	"encoding/json"
	"errors"
	"fmt"
	"path"
	"strings"

	"colloid.net/cli/client"
	"colloid.net/cli/compose"
	"colloid.net/cli/exit"
	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
)

// problem describes a source that could not be sent.
func (w *sender) problem(r *reading) api.EditProblem {
	cause, remedy := "it keeps changing", ""
	if r.err != nil {
		cause, remedy = exit.CauseOf(r.err), strings.ReplaceAll(exit.RemedyOf(r.err), "\n", " ")
	}

	switch {
	case isOverLimit(r.err) || r.err == nil:
		remedy = adviseOnLimit(r.Named)
	case needsUp(r.err):
		remedy = "Give this host the files that the service should have, and run `colloid up -d` as root in the project's directory."
	case errors.Is(r.err, errMissing):
		remedy = "Put it back. If this host no longer has the project's files, delete " + w.path(w.name(), suffixRecord) + "."
	case remedy == "":
		remedy = "The host tries again every 30 seconds. To deploy the files as they are, run `colloid up -d` in the project's directory."
	}
	return api.EditProblem{Source: r.Source, Text: fmt.Sprintf("%s keeps its old copy of %s: %s", w.name(), r.Source, cause), Hint: remedy}
}

// adviseOnLimit returns the remedy for a source that is too large for a copy.
func adviseOnLimit(source string) string {
	if path.IsAbs(source) && workload.IsSystemPath(source) { // it could never be live
		return "Mount only the subdirectories that the service needs, and run `colloid up -d`."
	}
	return "To make it a volume, add `" + compose.ReplicateLine(source) + "` at the top level of the Compose file, and run `colloid up -d`."
}

func (w *sender) note(problems []api.EditProblem) error { return note(w.session, w.Key, problems) }

// note replaces this host's alarms about a workload.
func note(s *client.Session, key string, problems []api.EditProblem) error {
	payload, _ := json.Marshal(api.EditNote{Key: key, Problems: problems}) // it has only strings
	return s.Explain(key, s.Call(api.CodeNoteEdits, payload, nil))
}
