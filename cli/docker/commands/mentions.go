package commands

import (
	"regexp"
	"slices"
	"strings"
)

// Mention is a name in a command line.
type Mention struct {
	Name string
	Flag string // without dashes, or "" for an argument
}

// Mentions are the containers, volumes and networks that a command line names.
type Mentions struct{ Containers, Volumes, Networks []Mention }

// volumePath matches the directory of one of Docker's volumes, or a path in it.
var volumePath = regexp.MustCompile(`^/.*/volumes/([^/]+)(/_data(/.*)?|/?)$`)

// Mentions returns the names in a line of `docker run` or `docker create`.
func (l Line) Mentions() (m Mentions) {
	for _, flag := range []string{"name", "link", "volumes-from"} {
		for _, value := range l.Values(flag) {
			name, _, _ := strings.Cut(value, ":")
			m.Containers = append(m.Containers, Mention{name, flag})
		}
	}

	for _, flag := range []string{"network", "net", "pid", "ipc"} {
		for _, value := range l.Values(flag) {
			if name, isContainer := strings.CutPrefix(value, "container:"); isContainer {
				m.Containers = append(m.Containers, Mention{name, flag})
			} else {
				m.Networks = append(m.Networks, Mention{value, flag})
			}
		}
	}

	for _, value := range l.Values("volume") {
		source, _, _ := strings.Cut(value, ":")
		m.Volumes = append(m.Volumes, Mention{volumePath.ReplaceAllString(source, "$1"), "volume"})
	}
	for _, value := range l.Values("mount") {
		for field := range strings.SplitSeq(value, ",") {
			if key, source, _ := strings.Cut(strings.Trim(field, `"`), "="); key == "source" || key == "src" {
				m.Volumes = append(m.Volumes, Mention{volumePath.ReplaceAllString(source, "$1"), "mount"})
			}
		}
	}
	return m
}

// IsInForeground reports whether the line is a `docker run` whose container ends with that command.
func (l Line) IsInForeground() bool {
	restarts := l.Changed("restart") && l.Value("restart") != "no"
	return l.Command.Name == "run" && !l.IsSet("detach") && !restarts
}

// MentionsIn returns the names in the arguments of a command whose flags the table lacks. Containers are often named like their
// images and networks, so a word counts only where Docker could take it for a container.
func (c *Command) MentionsIn(arguments []string) (m Mentions) {
	words := slices.DeleteFunc(slices.Clone(arguments), func(word string) bool { return strings.HasPrefix(word, "-") })
	switch {
	case c.Name == "events":
		words = nil
		for _, argument := range arguments {
			if _, name, found := strings.Cut(argument, "container="); found {
				words = append(words, name)
			}
		}
	case strings.HasPrefix(c.Name, "network "):
		words = words[max(0, len(words)-1):]
	}

	for _, word := range words {
		if strings.HasPrefix(c.Name, "volume ") {
			m.Volumes = append(m.Volumes, Mention{Name: word})
		} else {
			m.Containers = append(m.Containers, Mention{Name: word})
		}
	}
	return m
}
