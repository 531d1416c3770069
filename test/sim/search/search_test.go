package search

import (
	"flag"
	"fmt"
	"maps"
	"os"
	"reflect"
	"runtime"
	"runtime/debug"
	"slices"
	"strings"
	"sync"
	"testing"

	"colloid.net/internal/testenv"
)

var (
	caseFlag  = flag.String("case", "", "the case that TestCase plays, or several on separate lines")
	roundFlag = flag.Uint64("round", 1, "selects the seeds, projects and waits of the cases")
	firstFlag = flag.Int("first", 0, "play only this many cases of each search")
)

func TestMain(m *testing.M) {
	debug.SetGCPercent(800) // a case keeps little and allocates much
	m.Run()
}

// TestCase replays a case, with its timeline under -v:
//
//	go test ./test/sim/search -v -run TestCase -case 'shop on three-hosts with seed 7: drain home'
func TestCase(t *testing.T) {
	var trace func(string)
	if testing.Verbose() {
		trace = func(line string) { fmt.Println(line) }
	}

	for line := range strings.Lines(*caseFlag) {
		c := parse(t, strings.TrimSpace(line))
		v := c.Run(trace)
		t.Logf("%+v", v)
		report(t, c, v)
	}
}

func TestSingleEvents(t *testing.T) {
	for _, layout := range Layouts() {
		cases := Singles(layout, *roundFlag)
		if !testenv.IsFull() {
			cases = cases[:2]
		}
		search(t, layout, cases)
	}
}

// The gate plays one pair in 200.
func TestPairsOfEvents(t *testing.T) {
	testenv.Full(t)
	for _, layout := range Layouts() {
		var cases []Case
		for i, c := range Pairs(layout, *roundFlag) {
			if testenv.InSample(i, 200) {
				cases = append(cases, c)
			}
		}
		t.Run(layout, func(t *testing.T) { search(t, layout, cases) })
	}
}

func TestTriplesOfEvents(t *testing.T) {
	testenv.AfterGate(t)
	for _, layout := range Layouts() {
		search(t, layout, Triples(layout, *roundFlag, testenv.Size(100, 5000)/len(layouts)))
	}
}

// search plays cases in parallel, and logs how many have split the project or needed an exception.
func search(t *testing.T, layout string, cases []Case) {
	if *firstFlag > 0 {
		cases = cases[:min(len(cases), *firstFlag)]
	}

	verdicts := make([]Verdict, len(cases))
	var workers sync.WaitGroup
	count := runtime.GOMAXPROCS(0)
	for first := range count {
		workers.Go(func() {
			for i := first; i < len(cases); i += count {
				verdicts[i] = cases[i].Run(nil)
				report(t, cases[i], verdicts[i])
			}
		})
	}
	workers.Wait()

	counts := map[string]int{}
	for _, v := range verdicts {
		if v.Exception != "" {
			counts[v.Exception+" ..."]++
		} else if v.IsSplit {
			counts["The project is split"]++
		}
	}
	for _, outcome := range slices.Sorted(maps.Keys(counts)) {
		t.Logf("%d of %d cases on %s: %s", counts[outcome], len(cases), layout, outcome)
	}
}

func report(t *testing.T, c Case, v Verdict) {
	if v.Err != nil {
		t.Errorf("-case '%v': %s", c, strings.ReplaceAll(v.Err.Error(), "\n", "; "))
	} else if v.IsSplit {
		t.Logf("-case '%v' splits the project", c)
	}
}

func parse(t *testing.T, line string) Case {
	t.Helper()
	c, err := Parse(line)
	if err != nil {
		t.Fatal(err)
	}
	return c
}

func TestEveryCaseCanBeReplayedFromItsLine(t *testing.T) {
	for _, layout := range Layouts() {
		for _, c := range Pairs(layout, 1) {
			if parsed := parse(t, c.String()); !reflect.DeepEqual(parsed, c) {
				t.Fatalf("%q is read as %q", c, parsed)
			}
		}
	}
}

func TestEveryExceptionIsAKnownLimitation(t *testing.T) {
	page, err := os.ReadFile("../../../docs/reference/placement.md")
	if err != nil {
		t.Fatal(err)
	}

	for _, e := range exceptions {
		if !strings.Contains(string(page), "\n* "+e.limitation) {
			t.Errorf("no known limitation begins with %q", e.limitation)
		}
	}
}
