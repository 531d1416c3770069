package console

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"colloid.net/internal/workload"
	"colloid.net/internal/workload/syntax"
	"colloid.net/ipc/api"
)

func mustParse(t testing.TB, text string) *workload.Spec {
	t.Helper()
	blocks, err := workload.Parse("test", []byte(text))
	if err != nil {
		t.Fatal(err)
	}
	return blocks[0].Spec
}

// Whatever a value is, it is hidden in a definition, a diff and a summary.
func FuzzMask(f *testing.F) {
	for _, value := range []string{"", "plain", `a "b" \`, "line\nenv B x", mask, "a, env C d", "${X}", "\u00a0 \u2028", strings.Repeat("a ", 200)} {
		f.Add(value)
	}

	f.Fuzz(func(t *testing.T, value string) {
		const marker = "hunter2"
		blocks, err := workload.Parse("test", []byte("spread web { image a; env db.a-b:c/d@e[0] "+syntax.Quote(marker+value+marker)+" }"))
		if err != nil {
			return
		}

		spec := blocks[0].Spec
		stored := workload.Format("spread.web", spec)
		masked := maskDefinition(stored)
		summary := workload.Summaries([]*workload.Spec{spec, mustParse(t, "spread web { image a }")})[0]

		for _, text := range []string{masked, strings.Join(workload.Diff(nil, spec), "\n"), summary} {
			if strings.Contains(text, marker) {
				t.Errorf("the value shows in %q", text)
			}
		}
	})
}

// The console's own socket leads to one remote cell, which must not choose the text that an action signs.
func TestRemoteActionsUseOnlyVerifiedValues(t *testing.T) {
	const key = "job.report"
	encoded, err := workload.Encode(mustParse(t, "job report { image signed:1; schedule @daily }"))
	if err != nil {
		t.Fatal(err)
	}

	for _, isUnsigned := range []bool{false, true} {
		printed, _ := json.Marshal(map[string]any{"digest": "1", "entries": []api.EntryValue{{Value: encoded}}, "unsigned": isUnsigned})
		cli := filepath.Join(t.TempDir(), "colloid")
		if err := os.WriteFile(cli, fmt.Appendf(nil, "#!/bin/sh\n[ $2 = get ] && echo '%s'\n", printed), 0o700); err != nil {
			t.Fatal(err)
		}

		s := &server{CLI: cli, ClusterFlag: "--context=prod", Socket: "/nonexistent"}
		text, runErr := s.jobDefinition(t.Context(), key)
		if (runErr != nil) != isUnsigned || strings.Contains(text, "signed:1") == isUnsigned {
			t.Errorf("unsigned %t: got %q and %v", isUnsigned, text, runErr)
		}
	}
}
