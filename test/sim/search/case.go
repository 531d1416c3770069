// Package search tests the README's promises in the simulator. A Compose project meets every ordinary event, and every
// ordered pair of them, and one judge decides by what a user would notice.
//
// The random scenarios of package sim reach rare states, but seldom resemble a real cluster, and allow minutes for a
// recovery. This search is small enough to be exhaustive, and allows seconds.
package search

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"time"
)

// Case is one reproducible run. Its text is one line, such as
//
//	shop on three-hosts with seed 7: drain home, wait 2.5s, power-cut next for 20s
type Case struct {
	Project string // a file in testdata, without the extension
	Layout  string
	Seed    uint64
	Events  []Event
}

// Event is an operator's command or a fault.
type Event struct {
	Wait time.Duration // since the beginning of the previous event
	Verb string
	Host Role          // empty for a command about the project
	For  time.Duration // until it is undone, or 0 if it lasts
}

// seeds is the number of clusters that each layout has. They differ in their IDs, rankings and phases of timers.
const seeds = 16

const headFormat = "%s on %s with seed %d"

// String returns the line that replays the case.
func (c Case) String() string {
	var parts []string
	for _, e := range c.Events {
		if e.Wait > 0 {
			parts = append(parts, "wait "+e.Wait.String())
		}
		parts = append(parts, e.String())
	}

	return fmt.Sprintf(headFormat+": %s", c.Project, c.Layout, c.Seed, strings.Join(parts, ", "))
}

// String returns the event without the wait before it.
func (e Event) String() string {
	text := e.Verb
	if e.Host != "" {
		text += " " + string(e.Host)
	}
	if e.For > 0 {
		text += " for " + e.For.String()
	}
	return text
}

// Parse is the inverse of [Case.String].
func Parse(line string) (Case, error) {
	var c Case
	head, events, _ := strings.Cut(line, ": ")
	if _, err := fmt.Sscanf(head, headFormat, &c.Project, &c.Layout, &c.Seed); err != nil {
		return Case{}, fmt.Errorf("%q: want PROJECT on LAYOUT with seed NUMBER: %w", head, err)
	}

	layout, isKnown := layouts[c.Layout]
	if !isKnown || !slices.Contains(projects, c.Project) {
		return Case{}, fmt.Errorf("%q: unknown project or layout", head)
	}

	var err error
	c.Events, err = layout.parseEvents(events)
	return c, err
}

func (l layout) parseEvents(text string) (events []Event, err error) {
	var wait time.Duration
	for part := range strings.SplitSeq(text, ", ") {
		if duration, isWait := strings.CutPrefix(part, "wait "); isWait {
			wait, err = time.ParseDuration(duration)
			if err != nil {
				return nil, err
			}
			continue
		}

		e, err := l.parseEvent(part)
		if err != nil {
			return nil, err
		}
		e.Wait, wait = wait, 0
		events = append(events, e)
	}

	return events, nil
}

func (l layout) parseEvent(text string) (e Event, err error) {
	action, duration, ends := strings.Cut(text, " for ")
	name, role, _ := strings.Cut(action, " ")
	e = Event{Verb: name, Host: Role(role)}

	v := verbs[name]
	isCommand := v.command != nil && role == "" && !ends
	isAboutHost := v.begin != nil && slices.Contains(l.roles, e.Host)
	if !isCommand && !isAboutHost {
		return Event{}, fmt.Errorf("%q: want a command, or VERB HOST [for DURATION] with one of the hosts %v", text, l.roles)
	}

	if ends {
		e.For, err = time.ParseDuration(duration)
	}
	return e, err
}

// Singles returns a case for each event of a layout and each project. Each round has other seeds.
func Singles(layout string, round uint64) (cases []Case) {
	random := rand.New(rand.NewPCG(round, 1))
	for _, project := range projects {
		for _, e := range layouts[layout].allEvents() {
			c := newCase(random, layout, e)
			c.Project = project
			cases = append(cases, c)
		}
	}
	return cases
}

// Pairs returns a case for each ordered pair of events, in random order. Each round has other seeds, projects and waits.
func Pairs(layout string, round uint64) (cases []Case) {
	random := rand.New(rand.NewPCG(round, 2))
	events := layouts[layout].allEvents()
	for _, first := range events {
		for _, second := range events {
			cases = append(cases, newCase(random, layout, first, second))
		}
	}

	random.Shuffle(len(cases), func(i, j int) { cases[i], cases[j] = cases[j], cases[i] })
	return cases
}

// Triples returns count cases of three random events. Each round has other cases.
func Triples(layout string, round uint64, count int) (cases []Case) {
	random := rand.New(rand.NewPCG(round, 3))
	events := layouts[layout].allEvents()
	for range count {
		cases = append(cases, newCase(random, layout, pick(random, events), pick(random, events), pick(random, events)))
	}
	return cases
}

// newCase draws the project, the seed and the waits. Those range from 0.5 to 32 s, and short ones are more likely,
// because most of the reaction to an event happens in its first seconds.
func newCase(random *rand.Rand, layout string, events ...Event) Case {
	for i := 1; i < len(events); i++ {
		tenths := 5 << random.IntN(6)
		events[i].Wait = time.Duration(tenths+random.IntN(tenths)) * time.Second / 10
	}
	return Case{Project: pick(random, projects), Layout: layout, Seed: random.Uint64N(seeds), Events: events}
}

func pick[T any](random *rand.Rand, list []T) T { return list[random.IntN(len(list))] }
