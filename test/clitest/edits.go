package clitest

import (
	"encoding/json"
	"slices"

	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
)

// Edits is the cluster's part in the edits of mounted files.
type Edits struct {
	// State is the reply for every workload, apart from its Files. Each reply takes one from its Pending.
	State api.EditState
	// Problems has the sender's last note, by key.
	Problems map[string][]api.EditProblem
}

// File returns the content of one of a workload's stored files, or "missing".
func (c *Cluster) File(key, path string) string {
	c.t.Helper()
	files := c.environment(c.Held(key).EnvironmentDigest).Files
	if at := slices.IndexFunc(files, func(f workload.File) bool { return f.Path == path }); at >= 0 {
		return string(files[at].Content)
	}
	return "missing"
}

// Edit changes one of a workload's stored files, as the sender on another host would.
func (c *Cluster) Edit(key, path, content string) {
	c.t.Helper()
	spec := c.Held(key)
	environment := c.environment(spec.EnvironmentDigest)
	for i, f := range environment.Files {
		if f.Path == path {
			environment.Files[i].Content = []byte(content)
		}
	}

	value, err := workload.Encode(spec.Edited(c.keep(localHost, key, environment), false))
	if err != nil {
		c.t.Fatal(err)
	}

	c.Drop(key)
	c.HoldValue(key, value)
}

func (c *Cluster) editState(key string) ([]byte, error) {
	values := c.Entries(key).Entries
	if len(values) == 0 || values[0].Deleted {
		return nil, api.ErrNotFound
	}

	state := c.Edits.State
	state.Files = DecodeOnce(values[0].Value).EnvironmentDigest
	c.Edits.State.Pending = max(state.Pending-1, 0)
	return json.Marshal(state)
}

func (c *Cluster) noteEdits(payload []byte) error {
	var note api.EditNote
	if err := json.Unmarshal(payload, &note); err != nil {
		return err
	}

	if c.Edits.Problems == nil {
		c.Edits.Problems = map[string][]api.EditProblem{}
	}
	c.Edits.Problems[note.Key] = note.Problems
	return nil
}

func (c *Cluster) body(payload []byte) ([]byte, error) {
	body, exists := c.Bodies[[32]byte(payload)]
	if !exists {
		return nil, api.ErrNotFound
	}
	return body, nil
}
