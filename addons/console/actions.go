package console

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"slices"
	"strings"

	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
)

const (
	actionBytesMax = 64 << 10
	// jobOutputMax is how many of the last bytes of a job's output the console shows.
	jobOutputMax = 64 << 10
)

// action is the body of POST /api/actions.
type action struct {
	Name   string `json:"name"`
	Target string `json:"target"` // a key, a volume, a cell ID or an approval code
	// Targets lists the keys for stop, start, restart and delete. A project's name could select workloads that were not shown.
	Targets  []string `json:"targets"`
	Replicas *uint16  `json:"replicas"` // scale
	Take     int      `json:"take"`     // resolve: the value to keep, from 1
	Digest   string   `json:"digest"`   // resolve: the values that were shown; rollback: the ID of the release
	Source   string   `json:"source"`   // restore: the ID of the snapshot or backup, or the time for a project
	// Secrets is "restore" or "keep". Without it, a project is not restored if its secrets have changed.
	Secrets string `json:"secrets"`
	// Override is "questions" or "refusals", for a resolve that has failed with such a finding.
	Override string `json:"override"`
}

// overrideFlags has the flags for each value of action.Override.
var overrideFlags = map[string][]string{"questions": {"--yes"}, "refusals": {"--yes", "--force"}}

// secretsFlags has the flags for each value of action.Secrets.
var secretsFlags = map[string][]string{"restore": {"--restore-secrets"}, "keep": {"--keep-secrets"}}

func parseAction(body io.Reader) (a action, err error) {
	if err := json.NewDecoder(body).Decode(&a); err != nil {
		return a, fmt.Errorf("malformed action: %w", err)
	}
	return a, nil
}

// invocation returns an action's command. Text from the browser appears only as a flag's value or after "--".
func (a action) invocation() (invocation, error) {
	quick := func(arguments ...string) (invocation, error) { return invocation{arguments: arguments}, nil }
	slow := func(arguments ...string) (invocation, error) {
		return invocation{arguments: arguments, timeout: dataTimeout}, nil
	}

	goBack := func(command string, arguments ...string) (invocation, error) {
		return slow(slices.Concat([]string{command, "--yes"}, secretsFlags[a.Secrets], arguments)...)
	}

	switch {
	case a.Name == "scale" && a.Replicas != nil:
		return quick("scale", "--wait=false", "--", fmt.Sprintf("%s=%d", a.Target, *a.Replicas))
	case a.Name == "uncordon":
		return quick("cells", "uncordon", "--", a.Target)
	case a.Name == "stop", a.Name == "start", a.Name == "restart":
		return quick(append([]string{a.Name, "--wait=false", "--"}, a.Targets...)...)
	case a.Name == "delete":
		return quick(append([]string{a.Name, "--"}, a.Targets...)...)
	case a.Name == "rollback" && a.Digest != "":
		return slow("rollback", "--yes", "--", a.Target, a.Digest)
	case a.Name == "preview-rollback" && a.Digest != "":
		return quick("rollback", "--dry-run", "--", a.Target, a.Digest)
	case a.Name == "rollback-with-data" && a.Digest != "":
		return goBack("rollback", "--with-data", "--", a.Target, a.Digest)
	case a.Name == "preview-rollback-with-data" && a.Digest != "":
		return slow("rollback", "--with-data", "--dry-run", "--", a.Target, a.Digest)
	case a.Name == "restore-project":
		return goBack("restore", "--wait=false", "--at="+a.Source, "--", a.Target)
	case a.Name == "preview-restore-project":
		return slow("restore", "--dry-run", "--at="+a.Source, "--", a.Target)
	case a.Name == "drain":
		return quick("cells", "drain", "--detach", "--", a.Target)
	case a.Name == "approve":
		return quick("cells", "approve", "--", a.Target)
	case a.Name == "resolve" && a.Digest != "":
		choice := []string{"resolve", fmt.Sprint("--take=", a.Take), "--seen=" + a.Digest}
		return quick(slices.Concat(choice, overrideFlags[a.Override], []string{"--", a.Target})...)
	case a.Name == "run":
		_, name, _ := workload.SplitKey(a.Target)
		return slow("run", "--self-contained", "--file=-", "--interactive=false", "--", name)
	case a.Name == "snapshot":
		return slow("volume", "snapshot", "--", a.Target)
	case a.Name == "restore-snapshot":
		return slow("volume", "restore", "--", a.Target, a.Source)
	case a.Name == "backup":
		return slow("backup", "now")
	case a.Name == "restore-backup":
		return slow("volume", "restore", "--yes", "--from="+a.Source, "--", a.Target)
	}

	return invocation{}, fmt.Errorf("action %.40q is unknown or incomplete", a.Name)
}

func (s *server) act(w http.ResponseWriter, r *http.Request) {
	a, err := parseAction(http.MaxBytesReader(w, r.Body, actionBytesMax))
	var command invocation
	if err == nil {
		command, err = a.invocation()
	}
	if err != nil {
		http.Error(w, err.Error(), http.StatusBadRequest)
		return
	}

	// Slow commands have their own limit, so that hung jobs cannot block the action that deletes them.
	slots := s.quickActions
	if command.timeout > commandTimeout {
		slots = s.slowActions
	}

	slots.serve(w, func() { s.perform(w, r, a, command) })
}

func (s *server) perform(w http.ResponseWriter, r *http.Request, a action, command invocation) {
	if a.Name == "run" {
		var err error
		command.outputMax = jobOutputMax
		command.input, err = s.jobDefinition(r.Context(), a.Target)
		if err != nil {
			http.Error(w, err.Error(), http.StatusUnprocessableEntity)
			return
		}
	}

	allowSlowReply(w, command.timeout)

	// Closing the page must not interrupt a change.
	output, notes, err := s.run(context.WithoutCancel(r.Context()), command)
	slog.Info("action", "command", strings.Join(command.arguments, " "), "client", r.RemoteAddr, "ok", err == nil)
	if err != nil {
		http.Error(w, withOutput(err, output).Error(), http.StatusUnprocessableEntity)
		return
	}

	writeJSON(w, r, map[string]string{"output": output, "notes": notes})
}

// jobDefinition returns the file from which `colloid run` makes a one-off copy of a scheduled job.
func (s *server) jobDefinition(ctx context.Context, key string) (string, error) {
	entries, err := s.signedEntries(ctx, key)
	if err != nil {
		return "", fmt.Errorf("read %s: %w", key, err)
	}

	spec, err := soleSpec(entries)
	switch {
	case err != nil:
		return "", err
	case spec.Schedule == "":
		return "", fmt.Errorf("%s is not a scheduled job", key)
	case len(entries.Entries[0].Sealed) > 0:
		return "", errors.New("the job has secrets or files, which a copy cannot use: run `colloid run -f FILE NAME`")
	}

	spec.EnvironmentDigest = [32]byte{} // it covers only settings that the text includes
	return workload.Format(key, spec), nil
}

// signedEntries is like entries for values that an action signs again. The CLI verifies those of a remote cluster.
func (s *server) signedEntries(ctx context.Context, key string) (*api.Entries, error) {
	if s.ClusterFlag == "" {
		return s.entries(ctx, key)
	}

	// A conflict makes the command fail after it has printed the values.
	output, _, err := s.run(ctx, invocation{arguments: []string{"get", "--output=json", "--", key}})
	var verified struct {
		api.Entries
		Unsigned bool `json:"unsigned"`
	}
	if decodeErr := json.Unmarshal([]byte(output), &verified); decodeErr != nil {
		return nil, cmp.Or(err, decodeErr)
	}
	if verified.Unsigned {
		return nil, fmt.Errorf("the hosts show no valid signature for %s: apply it from its file", key)
	}
	return &verified.Entries, nil
}

// soleSpec returns the definition of a workload that can be copied.
func soleSpec(entries *api.Entries) (*workload.Spec, error) {
	if len(entries.Entries) != 1 || entries.Entries[0].Deleted {
		return nil, fmt.Errorf("%s is deleted or in conflict: see the Conflicts page", entries.Key)
	}

	spec, err := specOf(entries.Entries[0])
	if err != nil {
		return nil, fmt.Errorf("decode %s: %w", entries.Key, err)
	}
	if spec.Client != "" { // without its client, it would run a second time
		return nil, fmt.Errorf("%s belongs to a `colloid run` command, and cannot be changed", entries.Key)
	}

	return spec, nil
}
