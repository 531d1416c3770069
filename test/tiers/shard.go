package main

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strings"
)

// shard is one of several parts of a tier, which together run each test once. The zero value is the whole tier.
type shard struct{ number, count int }

// Set parses a shard such as "2/4". The empty text is the whole tier.
func (s *shard) Set(text string) error {
	if text == "" {
		return nil
	}

	_, err := fmt.Sscanf(text, "%d/%d", &s.number, &s.count)
	isWellFormed := err == nil && s.String() == text
	if !isWellFormed || s.number < 1 || s.number > s.count {
		return errors.New("want a number and a count, such as 2/4")
	}
	return nil
}

func (s *shard) String() string { return fmt.Sprintf("%d/%d", s.number, s.count) }

// others returns the names that belong to the other shards. The shards take turns, because neighbours in a file tend to
// last equally long.
func (s *shard) others(names []string) (others []string) {
	for i, name := range names {
		// Two packages may have a test of one name, and -skip cannot tell them apart.
		isFirst := slices.Index(names, name) == i
		if isFirst && i%s.count != s.number-1 {
			others = append(others, name)
		}
	}
	return others
}

// isDivided reports whether the shards divide a package by its tests. Any other package belongs to one shard.
func isDivided(pkg string) bool { return pkg == endToEnd || isSimulator(pkg) }

// narrow returns a toolchain that runs only its shard.
func (t toolchain) narrow() (toolchain, error) {
	if t.shard.count == 0 {
		return t, nil
	}

	divided, whole := partition(t.packages, isDivided)
	foreign := t.shard.others(whole)
	t.packages = slices.DeleteFunc(t.packages, func(p string) bool { return slices.Contains(foreign, p) })
	if len(divided) == 0 {
		return t, nil
	}

	list := exec.Command("go", append([]string{"test", "-vet=off", "-list", "^Test"}, divided...)...)
	list.Stderr = os.Stderr
	output, err := list.Output()
	if err != nil {
		return t, fmt.Errorf("list the tests: %w", err)
	}

	tests, _ := partition(strings.Split(string(output), "\n"), func(line string) bool { return strings.HasPrefix(line, "Test") })
	t.foreign = t.shard.others(tests)
	return t, nil
}

// partition returns the names that match, and the rest.
func partition(names []string, matches func(string) bool) (matching, rest []string) {
	for _, name := range names {
		if matches(name) {
			matching = append(matching, name)
		} else {
			rest = append(rest, name)
		}
	}
	return matching, rest
}
