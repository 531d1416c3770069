package logs

import (
	"strings"
	"testing"

	"colloid.net/cli/client"
	"colloid.net/ipc/api"
)

// listOf builds a status for spread.web. "a1" is an instance on cell a with digest 1; "b1?" is unreachable.
// Cell c has replica 1, and the others replica 0.
func listOf(text string) *api.Status {
	w := api.WorkloadStatus{Key: "spread.web"}
	for word := range strings.FieldsSeq(text) {
		info := api.InstanceInfo{Cell: word[:1], Digest: word[1:2], State: "ready"}
		if info.Cell == "c" {
			info.Slot = 1
		}
		if strings.HasSuffix(word, "?") {
			info.State = "unreachable"
		}
		w.Instances = append(w.Instances, info)
	}

	return &api.Status{Workloads: []api.WorkloadStatus{w}}
}

// A replica selected by index is followed through replacement, never switching to an existing sibling.
// Each step lists the replicas, the one to follow and the expected message.
func TestLogsFollowReplacementReplica(t *testing.T) {
	for name, steps := range map[string][]string{
		"its cell dies":       {"a1 c1", "0", "a1? c1 = a1", "a1? b1 c1 = b1 web/0 has a new instance on b", "b1 c1 = b1"},
		"its cell comes back": {"a1 c1", "0", "a1? c1 = a1", "a1 c1 = a1"},
		"it comes back late":  {"b1 a1?", "0", "a1 b1 = b1", "a1 = a1 web/0 has a new instance on a"},
		"another cell dies":   {"a1 c1", "1", "a1? b1 c1 = c1", "c1 = c1"},
		"it is updated":       {"a1 c1", "1", "a1 c2 c1 = c1", "a1 c2 = c2 web/1 has a new instance on c", "a2 c2 = c2"},
		"it is one too many":  {"a1 c1", "1", "a1 = - web/1 is gone; waiting for its replacement", "a1 = -", "a1 c1 = c1"},
	} {
		status := listOf(steps[0])
		r, err := client.ParseReference("web/" + steps[1])
		if err != nil {
			t.Fatal(err)
		}

		found, err := r.Find(status, "spread.web")
		if err != nil {
			t.Fatal(err)
		}

		c := &chain{current: found[0]}
		for _, step := range steps[2:] {
			list, want, _ := strings.Cut(step, " = ")
			want, said, _ := strings.Cut(want, " ")
			followed, remark := c.next(listOf(list))
			got := "-"
			if followed != nil {
				got = followed.Info.Cell + followed.Info.Digest
			}
			if got != want || remark != said {
				t.Errorf("%s: after %q: %s, %q, expected %s, %q", name, list, got, remark, want, said)
			}
		}
	}
}
