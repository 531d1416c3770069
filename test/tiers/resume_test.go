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
