package main

import (
	"fmt"
	"io"
	"strings"
	"testing"

	"colloid.net/test/tiers/report"
)

func TestAResumedRunOmitsOnlyWhatHasPassed(t *testing.T) {
	record := strings.ReplaceAll(`{"Action":"pass","Package":"passed"}
{"Action":"fail","Package":"failed"}
{"Action":"skip","Package":"partial","Test":"TestA"}
{"Action":"pass","Package":"partial"}
{"Action":"pass","Package":"E2E","Test":"TestPassed"}
{"Action":"fail","Package":"E2E","Test":"TestFailed"}
{"Action":"skip","Package":"E2E","Test":"TestPartial/a"}
{"Action":"pass","Package":"E2E","Test":"TestPartial"}
{"Action":"pass","Package":"E2E","Test":"TestInterrupted/a"}
{"Action":"pa`, "E2E", endToEnd)

	earlier, err := report.Summarize(strings.NewReader(record), io.Discard, false)
	if got := fmt.Sprint(finished(earlier)); err != nil || got != "[passed] [TestPassed]" {
		t.Errorf("got %s, %v", got, err)
	}
}

func TestOnlyARunWithTheSameSettingsIsResumed(t *testing.T) {
	for variable, want := range map[string]bool{
		"TERM=dumb":           true,
		"GOFLAGS=-run=TestA":  false,
		"GOFLAGS=-shuffle=on": false,
		"COLLOID_SAMPLE=1":    false,
	} {
		if got := settingsDigest([]string{variable}) == settingsDigest(nil); got != want {
			t.Errorf("with %s, resuming is %v", variable, got)
		}
	}
}
