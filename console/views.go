package console

import (
	"cmp"
	"compress/gzip"
	"context"
	"encoding/hex"
	"encoding/json"
	"errors"
	"io"
	"net/http"
	"sort"
	"strconv"
	"strings"
	"time"

	"colloid.net/console/feed"
	"colloid.net/ipc/api"
	"colloid.net/workload"
)

// pollTimeout is the longest wait for a new snapshot.
const pollTimeout = 2 * time.Second

type stateView struct {
	Version   uint64         `json:"version"`
	Now       int64          `json:"now"`  // Unix milliseconds; the browser's clock may be wrong
	Time      int64          `json:"time"` // when Status was read
	Problem   string         `json:"problem,omitempty"`
	ReadOnly  string         `json:"read_only,omitempty"` // the reason
	Status    *api.Status    `json:"status"`
	Events    []api.Event    `json:"events"`
	Usage     []feed.Usage   `json:"usage"`
	Conflicts []conflictView `json:"conflicts"`
}

type conflictView struct {
	Key    string      `json:"key"`
	Digest string      `json:"digest"`
	Values []valueView `json:"values"`
}

// valueView is one value of a key. The fields after Text are set for workloads.
type valueView struct {
	Cell       string `json:"cell"` // the writer
	Deleted    bool   `json:"deleted,omitempty"`
	Text       string `json:"text"`
	Schedule   string `json:"schedule,omitempty"`
	Replicas   uint16 `json:"replicas"`
	EveryCell  bool   `json:"every_cell,omitempty"`
	Millicores uint32 `json:"millicores,omitempty"`
	MemoryMiB  uint32 `json:"memory_mib,omitempty"`
}

// state is a long poll. The parameters are the version and the last event that the browser has.
func (s *server) state(w http.ResponseWriter, r *http.Request) {
	version, _ := strconv.ParseUint(r.FormValue("version"), 10, 64)
	event, _ := strconv.ParseUint(r.FormValue("event"), 10, 64)
	ctx, cancel := context.WithTimeout(r.Context(), pollTimeout)
	defer cancel()
	snapshot := s.Feed.Next(ctx, version)
	first := sort.Search(len(snapshot.Events), func(i int) bool { return snapshot.Events[i].Sequence > event })
	view := stateView{
		Version: snapshot.Version, Now: time.Now().UnixMilli(), Time: snapshot.Time.UnixMilli(), Problem: snapshot.Problem,
		Status: snapshot.Status, Events: snapshot.Events[first:], Usage: s.Feed.Usage.Current(),
	}
	if snapshot.Status != nil {
		view.ReadOnly = s.readOnly(snapshot)
		for _, c := range snapshot.Status.Conflicts {
			view.Conflicts = append(view.Conflicts, conflictView{c.Key, c.Digest, valueViews(c.Key, c.Values)})
		}
	}
	writeJSON(w, r, view)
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

func (s *server) workload(w http.ResponseWriter, r *http.Request) {
	client, err := api.Dial(s.Socket)
	if err != nil {
		http.Error(w, err.Error(), http.StatusBadGateway)
		return
	}
	defer client.Close()
	defer context.AfterFunc(r.Context(), func() { client.Close() })()
	var view struct {
		api.Explanation
		Values []valueView `json:"values"`
	}
	var entries api.Entries
	key := []byte(r.PathValue("key"))
	switch err := cmp.Or(client.DoJSON(api.CodeExplain, key, &view.Explanation), client.DoJSON(api.CodeGet, key, &entries)); {
	case errors.Is(err, api.ErrNotFound):
		http.Error(w, "workload not found", http.StatusNotFound)
	case err != nil:
		http.Error(w, err.Error(), http.StatusBadGateway)
	default:
		view.Values = valueViews(entries.Key, entries.Entries)
		writeJSON(w, r, view)
	}
}

func valueViews(key string, values []api.EntryValue) (views []valueView) {
	for _, v := range values {
		view := valueView{Cell: v.Actor, Deleted: v.Deleted, Text: cmp.Or(v.Text, hex.EncodeToString(v.Value))}
		spec, err := workload.Decode(v.Value)
		if err == nil {
			spec, err = workload.Join(spec, v.Launch)
		}
		if _, _, isWorkload := workload.SplitKey(key); isWorkload && err == nil {
			view.Text, view.Schedule = workload.Format(key, spec), spec.Schedule
			view.Replicas, view.EveryCell = spec.Replicas, spec.EveryCell
			view.Millicores, view.MemoryMiB = spec.CPUMillicores, spec.MemoryMiB
			for _, name := range v.Sealed {
				view.Text += "# sealed: " + name + "\n"
			}
		}
		views = append(views, view)
	}
	return views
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
