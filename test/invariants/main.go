// Command invariants lists the tests that cover each invariant and requirement, and fails if an implemented one has
// none. A test cites IDs in a "Covers:" line of its doc comment, and a scenario file in its comments.
//
// Each line of list.txt has an ID followed by "landed", or by "later:" and a reason.
package main

import (
	_ "embed"
	"fmt"
	"io"
	"os"
	"regexp"
	"slices"
	"strings"
)

//go:embed list.txt
var list string

func main() {
	found, err := scan(os.DirFS("."))
	if err == nil {
		var entries []entry
		entries, err = parse(list)
		if err == nil {
			err = report(os.Stdout, entries, found)
		}
	}

	if err != nil {
		fmt.Fprintln(os.Stderr, "invariants:", err)
		os.Exit(1)
	}
}

// entry is one line of the list.
type entry struct {
	id     string // for example SAFE-1
	landed bool
	reason string // why it is not implemented yet
}

var idForm = regexp.MustCompile(`^((SAFE|AVAIL|CONV|EXEC|STREAM|RES|BOOT|ARCH|ROUTE)-[0-9]+|CRDT-ACTOR|[DF][0-9]+)$`)

func parse(text string) ([]entry, error) {
	var entries []entry
	seen := make(map[string]bool)
	for number, line := range strings.Split(text, "\n") {
		line, _, _ = strings.Cut(line, "#")
		fields := strings.Fields(line)
		if len(fields) == 0 {
			continue
		}

		e := entry{id: fields[0]}
		switch {
		case !idForm.MatchString(e.id):
			return nil, fmt.Errorf("list.txt:%d: invalid id %q", number+1, e.id)
		case seen[e.id]:
			return nil, fmt.Errorf("list.txt:%d: %s is listed twice", number+1, e.id)
		case len(fields) == 2 && fields[1] == "landed":
			e.landed = true
		case len(fields) > 2 && fields[1] == "later:":
			e.reason = strings.Join(fields[2:], " ")
		default:
			return nil, fmt.Errorf("list.txt:%d: want: ID landed, or: ID later: REASON", number+1)
		}

		seen[e.id] = true
		entries = append(entries, e)
	}

	return entries, nil
}

// ids returns the IDs in text, normalizing invariant names to include the hyphen.
func ids(form *regexp.Regexp, text string) []string {
	var list []string
	for _, m := range form.FindAllStringSubmatch(text, -1) {
		if m[1] == "D" || m[1] == "F" {
			list = append(list, m[1]+m[2])
		} else {
			list = append(list, m[1]+"-"+m[2])
		}
	}

	return list
}

func hold(found map[string][]string, ids []string, by string) {
	for _, id := range ids {
		if !slices.Contains(found[id], by) {
			found[id] = append(found[id], by)
		}
	}
}

// report prints the coverage. It returns an error if a landed ID has no test or a test cites an unlisted ID.
func report(out io.Writer, entries []entry, found map[string][]string) error {
	var missing []string
	listed := make(map[string]bool)
	for _, e := range entries {
		listed[e.id] = true
		tests := found[e.id]
		slices.Sort(tests)
		switch {
		case len(tests) > 0:
			fmt.Fprintf(out, "%-9s %s\n", e.id, strings.Join(tests, "\n          "))
		case e.landed:
			fmt.Fprintf(out, "%-9s NO TEST\n", e.id)
			missing = append(missing, e.id)
		default:
			fmt.Fprintf(out, "%-9s later: %s\n", e.id, e.reason)
		}
	}

	for id := range found {
		if !listed[id] {
			missing = append(missing, id+" (not in list.txt)")
		}
	}

	slices.Sort(missing)
	if len(missing) > 0 {
		return fmt.Errorf("no test covers %s", strings.Join(missing, ", "))
	}

	return nil
}
