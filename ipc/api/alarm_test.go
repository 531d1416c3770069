package api

import (
	"flag"
	"fmt"
	"os"
	"strings"
	"testing"
)

const alarmReference = "../../docs/reference/alarms.md"

var rewrite = flag.Bool("rewrite", false, "update the table in "+alarmReference)

func TestReferenceIsCurrent(t *testing.T) {
	page, err := os.ReadFile(alarmReference)
	if err != nil {
		t.Fatal(err)
	}

	want := strings.SplitAfter(string(page), "|---|---|---|\n")[0]
	for _, kind := range AlarmKinds() {
		name := "`" + string(kind.Code) + "`"
		if !kind.Code.IsStable() {
			name += " (can change before 1.0)"
		}
		want += fmt.Sprintf("| %s | %s | %s |\n", name, kind.Meaning, kind.Remedy)
	}

	if *rewrite {
		if err := os.WriteFile(alarmReference, []byte(want), 0o644); err != nil {
			t.Fatal(err)
		}
	} else if string(page) != want {
		t.Error(alarmReference + " is out of date: run make docs")
	}
}
