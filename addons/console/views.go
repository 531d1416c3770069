package console

import (
	"cmp"
	"compress/gzip"
	"context"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"sort"
	"strconv"
	"strings"
	"time"

	"colloid.net/addons/console/feed"
	"colloid.net/internal/projects"
	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
)

// pollTimeout is the longest wait for a new snapshot.
const pollTimeout = 2 * time.Second

type stateView struct {
	Version    uint64                `json:"version"`
	Now        int64                 `json:"now"`  // Unix milliseconds; the browser's clock may be wrong
	Time       int64                 `json:"time"` // when Status was read
	Problem    string                `json:"problem,omitempty"`
	ReadOnly   string                `json:"read_only,omitempty"` // the reason
	Status     *api.Status           `json:"status"`
	Projects   []projects.Project    `json:"projects"`
	Redundancy []projects.Redundancy `json:"redundancy"`
	FailsOver  map[string]bool       `json:"fails_over"` // by volume name; absent if unknown
	Events     []api.Event           `json:"events"`
	Usage      []feed.Usage          `json:"usage"`
	Conflicts  []conflictView        `json:"conflicts"`
}

type conflictView struct {
	Key    string      `json:"key"`
	Digest string      `json:"digest"`
	Values []valueView `json:"values"`
}

// valueView is one value of a key. The fields after Text are set for workloads.
type valueView struct {
	Cell       string   `json:"cell"` // the writer
	Deleted    bool     `json:"deleted,omitempty"`
	Text       string   `json:"text"`
	Schedule   string   `json:"schedule,omitempty"`
	TimeZone   string   `json:"time_zone,omitempty"`
	NextRun    int64    `json:"next_run,omitempty"`   // Unix seconds
	Sealed     []string `json:"sealed,omitempty"`     // names of secrets and files
	Variables  int      `json:"variables,omitempty"`  // how many
	DependsOn  []string `json:"depends_on,omitempty"` // names of workloads
	Replicas   uint16   `json:"replicas"`
	EveryCell  bool     `json:"every_cell,omitempty"`
	Millicores uint32   `json:"millicores,omitempty"`
	MemoryMiB  uint32   `json:"memory_mib,omitempty"`
}

// state is a long poll. The parameters are the version and the last event that the browser has, and that event's cell.
func (s *server) state(w http.ResponseWriter, r *http.Request) {
	version, _ := strconv.ParseUint(r.FormValue("version"), 10, 64)
	event, _ := strconv.ParseUint(r.FormValue("event"), 10, 64)
	ctx, cancel := context.WithTimeout(r.Context(), pollTimeout)
	defer cancel()

	snapshot := s.Feed.Next(ctx, version)
	if snapshot.Status != nil && snapshot.Status.Cell.ID != r.FormValue("cell") {
		event = 0
	}

	first := sort.Search(len(snapshot.Events), func(i int) bool { return snapshot.Events[i].Sequence > event })
	view := stateView{
		Version: snapshot.Version, Now: time.Now().UnixMilli(), Time: snapshot.Time.UnixMilli(), Problem: snapshot.Problem,
		Status: snapshot.Status, Events: snapshot.Events[first:], Usage: s.Feed.Usage.Current(),
	}
	if snapshot.Status != nil {
		view.ReadOnly = s.readOnly(snapshot)
		view.Redundancy = projects.RedundancyOf(snapshot.Status)
		view.FailsOver = failovers(snapshot.Status)
		view.Projects = projects.List(snapshot.Status)
		for _, c := range snapshot.Status.Conflicts {
			view.Conflicts = append(view.Conflicts, conflictView{c.Key, c.Digest, valueViews(c.Key, c.Values, valuesMasked)})
		}
		// The raw values are not masked.
		view.Status = new(*snapshot.Status)
		view.Status.Conflicts = nil
	}

	writeJSON(w, r, view)
}

func failovers(status *api.Status) map[string]bool {
	known := map[string]bool{}
	for _, v := range status.Volumes {
		if failsOver, isKnown := projects.FailsOver(status, v); isKnown {
			known[v.Name] = failsOver
		}
	}
	return known
}

// readOnly returns why the session cannot make changes, or "".
func (s *server) readOnly(snapshot feed.Snapshot) string {
	switch {
	case s.ReadOnly:
		return "the console was started with --read-only"
	case snapshot.Status != nil && !snapshot.MayWrite:
		return "the console's user is not in the group " + api.GroupWrite
	}
	return ""
}

func (s *server) usage(w http.ResponseWriter, r *http.Request) {
	writeJSON(w, r, s.Feed.Usage.History(r.PathValue("subject")))
}

// workloadView is the body of GET /api/workloads/KEY.
type workloadView struct {
	api.Explanation
	Digest string      `json:"digest"` // identifies Values
	Values []valueView `json:"values"`
}

// workload masks variables unless the parameter reveal is true.
func (s *server) workload(w http.ResponseWriter, r *http.Request) {
	key := r.PathValue("key")
	var view workloadView
	entries, err := s.entries(r.Context(), key)
	if err == nil {
		err = s.query(r.Context(), api.CodeExplain, key, &view.Explanation)
	}

	switch {
	case errors.Is(err, api.ErrNotFound):
		http.Error(w, "workload not found", http.StatusNotFound)
	case err != nil:
		http.Error(w, err.Error(), http.StatusBadGateway)
	default:
		view.Digest = entries.Digest
		view.Values = valueViews(entries.Key, entries.Entries, r.FormValue("reveal") == "true")
		writeJSON(w, r, view)
	}
}

// entries returns the values of a key, or api.ErrNotFound.
func (s *server) entries(ctx context.Context, key string) (*api.Entries, error) {
	entries := new(api.Entries)
	return entries, s.query(ctx, api.CodeGet, key, entries)
}

// query sends meshd a request about a key.
func (s *server) query(ctx context.Context, code api.Code, key string, reply any) error {
	client, err := api.Dial(s.Socket)
	if err != nil {
		return err
	}
	defer client.Close()
	defer context.AfterFunc(ctx, func() { client.Close() })()
	return client.DoJSON(code, []byte(key), reply)
}

func specOf(v api.EntryValue) (*workload.Spec, error) {
	head, err := workload.Decode(v.Value)
	if err != nil {
		return nil, err
	}
	return workload.Join(head, v.Launch)
}

// valuesMasked is a value for the reveal argument of valueViews.
const valuesMasked = false

func valueViews(key string, values []api.EntryValue, reveal bool) (views []valueView) {
	_, _, isWorkload := workload.SplitKey(key)
	for _, v := range values {
		view := valueView{Cell: v.Actor, Deleted: v.Deleted, Text: cmp.Or(v.Text, hex.EncodeToString(v.Value))}
		if spec, err := specOf(v); isWorkload && err == nil {
			view.describe(key, spec, v.Sealed)
		} else if isWorkload && !reveal {
			view.Text = "# invalid specification\n" // its bytes may include variables
		}

		if !reveal {
			view.Text = maskDefinition(view.Text)
		}

		views = append(views, view)
	}

	return views
}

func (view *valueView) describe(key string, spec *workload.Spec, sealed []string) {
	view.Text = workload.Format(key, spec)
	for _, name := range sealed {
		view.Text += fmt.Sprintf("# sealed: %s\n", strings.ReplaceAll(name, "\n", " "))
	}

	for _, dependency := range spec.DependsOn {
		view.DependsOn = append(view.DependsOn, dependency.Name)
	}

	view.Sealed = sealed
	view.Variables = len(spec.Environment)
	view.Schedule = spec.Schedule
	view.TimeZone = spec.TimeZone
	view.NextRun = spec.NextRun(time.Now().Unix())
	view.Replicas = spec.Replicas
	view.EveryCell = spec.EveryCell
	view.Millicores = spec.CPUMillicores
	view.MemoryMiB = spec.MemoryMiB
}

// writeJSON ignores write errors, which mean that the browser has disconnected.
func writeJSON(w http.ResponseWriter, r *http.Request, document any) {
	w.Header().Set("Content-Type", "application/json")
	var body io.Writer = w
	if strings.Contains(r.Header.Get("Accept-Encoding"), "gzip") {
		w.Header().Set("Content-Encoding", "gzip")
		compressed, _ := gzip.NewWriterLevel(w, gzip.BestSpeed)
		defer compressed.Close()
		body = compressed
	}

	_ = json.NewEncoder(body).Encode(document)
}
