package console

import (
	"encoding/json"
	"errors"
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

// Whatever a value is, it is hidden in a definition, a diff and a summary, and an edit that leaves it masked keeps it.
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

		for _, text := range []string{masked, maskDefinition(strings.Join(workload.Diff(nil, spec), "\n")), maskMessage(summary)} {
			if strings.Contains(text, marker) {
				t.Errorf("the value shows in %q", text)
			}
		}

		for _, edited := range []string{masked, stored} {
			if got, err := unmask(edited, stored); got != stored {
				t.Errorf("unmask(%q) = %q, %v", edited, got, err)
			}
		}
	})
}

func TestMaskIsNeverWritten(t *testing.T) {
	const stored = "spread web {\n    env A secret\n}\n"
	for _, line := range []string{
		"env B " + mask, "env A •••", "env A " + mask + "x", `env A "` + mask + `"`, "env A=" + mask,
		"replicas 2; env A " + mask, "replicas 2; env A ••", "env\tA •", "args " + mask,
	} {
		if text, err := unmask("spread web {\n"+line+"\n}", stored); err == nil || !strings.Contains(err.Error(), "line 2") {
			t.Errorf("%s: got %q, %v", line, text, err)
		}
	}

	if text, err := unmask(maskDefinition(stored), ""); err == nil {
		t.Errorf("a masked definition was accepted as a new file: %q", text)
	}
}

func TestNewImageLosesOldDigest(t *testing.T) {
	old := mustParse(t, "spread web { image a:1@sha256:"+strings.Repeat("ab", 32)+" }")
	stored := workload.Format("spread.web", old)
	for _, c := range []struct {
		edit []string
		want byte // of the digest
	}{
		{[]string{"replicas 1", "replicas 2"}, 0xab},
		{[]string{"a:1", "a:2"}, 0},
		{[]string{"a:1", "a:2", "abab", "cdcd"}, 0xcd},
	} {
		text := unpinNewImage(strings.NewReplacer(c.edit...).Replace(stored), "spread.web", old)
		if mustParse(t, text).ImageDigest[0] != c.want {
			t.Errorf("%q gives\n%s", c.edit, text)
		}
	}
}

func TestPlanOfAnEdit(t *testing.T) {
	d := draft{Key: "spread.web", Base: "1"}
	if _, err := parsePlan(`{"steps":[{"key":"spread.web","current":"2"}]}`, d); !errors.Is(err, errEditConflict) {
		t.Errorf("a change during the dry run: %v", err)
	}
	if _, err := parsePlan(`{"steps":[{"key":"spread.renamed","current":"1"}]}`, d); err == nil {
		t.Error("an edit renamed its workload")
	}
}

func FuzzDraft(f *testing.F) {
	f.Add(`{"text":"env A •","key":"spread.web"}`, `{"steps":[{"key":"spread.web","changes":["+ env A b"]}]}`)
	f.Fuzz(func(t *testing.T, body, output string) {
		d, _ := parseDraft(strings.NewReader(body))
		if text, err := unmask(d.Text, ""); err == nil && strings.Contains(text, mask) {
			t.Errorf("%q would be applied", text)
		}
		if plan, err := parsePlan(output, d); err == nil && d.Key != "" && len(plan.Steps) != 1 {
			t.Errorf("an edit of %s has the plan %+v", d.Key, plan)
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

		s := &server{Options: Options{CLI: cli, ClusterFlag: "--context=prod", Socket: "/nonexistent"}}
		text, runErr := s.jobDefinition(t.Context(), key)
		_, editErr := s.completeDraft(t.Context(), draft{Key: key, Base: "1", Text: "job report { image signed:1 }"})
		if (runErr != nil) != isUnsigned || (editErr != nil) != isUnsigned || strings.Contains(text, "signed:1") == isUnsigned {
			t.Errorf("unsigned %t: got %q, %v and %v", isUnsigned, text, runErr, editErr)
		}
	}
}
