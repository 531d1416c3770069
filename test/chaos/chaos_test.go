package chaos

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

func TestVerdicts(t *testing.T) {
	broken := errors.New("broken")
	for name, c := range map[string]struct {
		play func(*run)
		want Verdict
	}{
		"checked":              {func(r *run) { r.check("a") }, Pass},
		"checked nothing":      {func(*run) {}, Fail},
		"violated":             {func(r *run) { r.check("a", broken); r.check("b") }, Fail},
		"timed out":            {func(r *run) { r.eventually("a", func() error { return broken }) }, Fail},
		"step failed":          {func(r *run) { r.check("a"); r.must(broken) }, Fail},
		"missing prerequisite": {func(r *run) { r.check("a"); r.need(false, "x") }, Skip},
		"unsupported fault":    {func(r *run) { r.must(errors.ErrUnsupported) }, Skip},
		"violated before skip": {func(r *run) { r.check("a", broken); r.need(false, "x") }, Fail},
		"interrupted": {func(r *run) {
			var cancel func()
			r.ctx, cancel = context.WithCancel(r.ctx)
			cancel()
			r.check("a")
		}, Skip},
	} {
		if got := (Scenario{play: c.play}).Run(t.Context(), Options{Log: t.Logf, Timeout: time.Millisecond}); got.Verdict != c.want {
			t.Errorf("%s: got %+v, want %s", name, got, c.want)
		}
	}
}

func TestVerifyRejectsChanges(t *testing.T) {
	directory := t.TempDir()
	report := Report{Results: []Result{{Scenario: Scenarios[0], Verdict: Fail, Reason: "<\xff>",
		Measurements: map[string]int64{"requests": 70}}}}

	sign := func(name string) (text, signer string) {
		key, err := LoadKey(filepath.Join(directory, name))
		if err != nil {
			t.Fatal(err)
		}

		path := filepath.Join(directory, "report")
		if err := report.Write(path, key); err != nil {
			t.Fatal(err)
		}

		raw, _ := os.ReadFile(path)
		return string(raw), report.Signer.String()
	}

	_, signer := sign("key")
	text, _ := sign("key")
	if _, err := Verify([]byte(text), signer); err != nil {
		t.Fatal(err)
	}

	resigned, other := sign("other")
	for name, changed := range map[string]string{
		"verdict":       strings.Replace(text, `"fail"`, `"pass"`, 1),
		"measurement":   strings.Replace(text, ": 70", ": 71", 1),
		"added field":   strings.Replace(text, "{", `{"approved": true,`, 1),
		"duplicate key": strings.Replace(text, `"verdict"`, `"verdict": "pass", "verdict"`, 1),
		"other signer":  resigned,
		"false signer":  strings.Replace(resigned, other, signer, 1),
	} {
		if _, err := Verify([]byte(changed), signer); err == nil {
			t.Errorf("%s: the report was accepted", name)
		}
	}
}
