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
	"regexp"
	"strings"
	"time"

	"colloid.net/internal/workload"
	"colloid.net/internal/workload/syntax"
	"colloid.net/ipc/api"
)

const (
	// applyTimeout allows for the two minutes in which the CLI resolves images.
	applyTimeout = 5 * time.Minute
	// draftBytesMax allows for the JSON escapes in the largest file.
	draftBytesMax = 2 * syntax.SourceSizeMax
)

// draft is the body of POST /api/plan and POST /api/apply.
type draft struct {
	Text string `json:"text"` // native configuration or a Compose file
	// Key and Base are set for an edit: the workload, and the digest of the value that was opened.
	Key    string `json:"key"`
	Base   string `json:"base"`
	Reveal bool   `json:"reveal"` // plan: do not mask values
	Plan   string `json:"plan"`   // apply: the digest of the plan that was reviewed
}

// errEditConflict means that a workload has changed since the editor opened it.
var errEditConflict = errors.New("the workload was changed after you opened it; nothing was written")

func parseDraft(body io.Reader) (d draft, err error) {
	if err := json.NewDecoder(body).Decode(&d); err != nil {
		return d, fmt.Errorf("malformed request: %w", err)
	}
	return d, nil
}

// plan answers with the changes that applying a draft would make.
func (s *server) plan(w http.ResponseWriter, r *http.Request) {
	d, err := parseDraft(http.MaxBytesReader(w, r.Body, draftBytesMax))
	if err != nil {
		http.Error(w, err.Error(), http.StatusBadRequest)
		return
	}

	output, notes, err := s.applyDraft(r.Context(), w, d, "--dry-run", "--output=json")
	var plan api.Plan
	if err == nil {
		plan, err = parsePlan(output, d)
	}
	if err != nil {
		refuse(w, err)
		return
	}

	writeJSON(w, r, map[string]any{"plan": plan, "notes": notes})
}

// parsePlan decodes the CLI's plan for a draft, and masks it unless the draft asks for the values.
func parsePlan(output string, d draft) (plan api.Plan, err error) {
	if err := json.Unmarshal([]byte(output), &plan); err != nil {
		return plan, fmt.Errorf("decode the plan: %w", err)
	}

	if d.Key != "" {
		if len(plan.Steps) != 1 || plan.Steps[0].Key != d.Key {
			return plan, fmt.Errorf("an edit must define only %s: use Deploy to add or rename a workload", d.Key)
		}
		if plan.Steps[0].Current != d.Base {
			return plan, errEditConflict
		}
	}

	if d.Reveal {
		return plan, nil
	}

	for _, step := range plan.Steps {
		for i, change := range step.Changes {
			step.Changes[i] = maskDefinition(change)
		}
	}

	return plan, nil
}

// apply applies a draft if it still has exactly the effect that was reviewed.
func (s *server) apply(w http.ResponseWriter, r *http.Request) {
	d, err := parseDraft(http.MaxBytesReader(w, r.Body, draftBytesMax))
	if err == nil && d.Plan == "" {
		err = errors.New("review the changes before applying them")
	}
	if err != nil {
		http.Error(w, err.Error(), http.StatusBadRequest)
		return
	}

	// Closing the page must not interrupt a change.
	output, notes, err := s.applyDraft(context.WithoutCancel(r.Context()), w, d, "--seen="+d.Plan)
	slog.Info("action", "command", "apply", "result", output, "client", r.RemoteAddr, "ok", err == nil)
	if err != nil {
		refuse(w, withOutput(err, output))
		return
	}

	writeJSON(w, r, map[string]string{"output": output, "notes": notes})
}

// applyDraft runs `colloid apply`. The text comes from a browser, so it must not be able to read this user's files.
func (s *server) applyDraft(ctx context.Context, w http.ResponseWriter, d draft, flags ...string) (output, notes string, err error) {
	text, err := s.completeDraft(ctx, d)
	if err != nil {
		return "", "", err
	}

	allowSlowReply(w, applyTimeout)
	return s.run(ctx, invocation{
		arguments: append([]string{"apply", "--self-contained", "--file=-"}, flags...),
		input:     text,
		timeout:   applyTimeout,
	})
}

// completeDraft returns the text to apply, with the stored values in place of masks.
func (s *server) completeDraft(ctx context.Context, d draft) (string, error) {
	if d.Key == "" {
		return unmask(d.Text, "")
	}

	entries, err := s.signedEntries(ctx, d.Key)
	if errors.Is(err, api.ErrNotFound) {
		return "", errEditConflict
	}
	if err != nil {
		return "", err
	}
	if entries.Digest != d.Base {
		return "", errEditConflict
	}

	spec, err := soleSpec(entries)
	if err != nil {
		return "", err
	}

	text, err := unmask(d.Text, workload.Format(d.Key, spec))
	return unpinNewImage(text, d.Key, spec), err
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

// soleSpec returns the definition of a workload that can be edited or copied.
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

// unpinNewImage removes the old digest from an edit that names another image. Hosts would otherwise keep running the
// old image under the new name.
func unpinNewImage(text, key string, old *workload.Spec) string {
	blocks, err := workload.Parse(key, []byte(text))
	if err != nil || len(blocks) != 1 { // the CLI reports it
		return text
	}

	spec := blocks[0].Spec
	isResolvable := spec.Runtime != workload.RuntimeProcess && !strings.HasPrefix(spec.Image, "file://")
	if !isResolvable || spec.Image == old.Image {
		return text
	}

	pin := regexp.MustCompile(fmt.Sprintf(`(?m)(^|[;{])[ \t]*sha256[ \t]+"?%x"?`, old.ImageDigest))
	return pin.ReplaceAllString(text, "$1")
}

// refuse reports a failed change. The status 409 tells the editor that reviewing again will not help.
func refuse(w http.ResponseWriter, err error) {
	status := http.StatusUnprocessableEntity
	if errors.Is(err, errEditConflict) {
		status = http.StatusConflict
	}
	http.Error(w, err.Error(), status)
}
