// Package commands is the table of what Colloid does with each command and flag of Docker Compose, and with each command of Docker
// that takes a container or a volume. The link, the CLI, the plan of a move and the reference all read this table.
package commands

import (
	"slices"
	"strings"
)

// Treatment is what Colloid does with a command or a flag that concerns a moved project.
type Treatment int

// The treatments.
const (
	Obeyed   Treatment = iota // it has Docker's effect
	Accepted                  // it is valid, and changes nothing here
	Passed                    // Docker's own program gets the command line
	Refused                   // the command fails before any change
)

func (t Treatment) String() string {
	return [...]string{"obeyed", "accepted", "passed to Docker", "refused"}[t]
}

// Command is a row of the table.
type Command struct {
	// Name has the words after docker, without "container". "docker" and "compose" have the flags that come before a command.
	Name      string
	Treatment Treatment
	// Note has the equivalent of a refused command, and otherwise any difference from Docker. The link replaces the words WORKLOAD,
	// SERVICE and DIRECTORY if the command names a container.
	Note string
	// Flags is empty if the command has none, or if they all share a treatment other than Obeyed and nothing has to read them.
	Flags []Flags
	// InColloid says what to type in place of `colloid NAME`, for a command of Compose that only the link has.
	InColloid string
}

// Flags are some flags of a command that share a treatment.
type Flags struct {
	// Names has words of the form [SHORTHAND,]NAME, with "=" after those that take a value.
	Names     string
	Treatment Treatment
	Note      string // the equivalent of a refused flag, or the reason why an accepted one changes nothing
}

func obey(names string) Flags            { return Flags{names, Obeyed, ""} }
func pass(names string) Flags            { return Flags{names, Passed, ""} }
func accept(names, reason string) Flags  { return Flags{names, Accepted, reason} }
func refuse(names, instead string) Flags { return Flags{names, Refused, instead} }

// Flag is one of some [Flags].
type Flag struct {
	Name, Shorthand string
	TakesValue      bool
	Treatment       Treatment
	Note            string
}

// Each returns the single flags.
func (f Flags) Each() (all []Flag) {
	for word := range strings.FieldsSeq(f.Names) {
		word, takesValue := strings.CutSuffix(word, "=")
		shorthand, name, hasShorthand := strings.Cut(word, ",")
		if !hasShorthand {
			shorthand, name = "", word
		}
		all = append(all, Flag{name, shorthand, takesValue, f.Treatment, f.Note})
	}
	return all
}

// All returns the table: first the commands of Compose, and then those of Docker.
func All() []Command { return slices.Concat(composeCommands, dockerCommands) }

// Find returns the command with a name, or nil.
func Find(name string) *Command {
	for _, table := range [][]Command{composeCommands, dockerCommands} {
		if at := slices.IndexFunc(table, func(c Command) bool { return c.Name == name }); at >= 0 {
			return &table[at]
		}
	}
	return nil
}

// EachFlag returns all flags that may follow the command.
func (c *Command) EachFlag() (all []Flag) {
	for _, group := range c.Flags {
		all = append(all, group.Each()...)
	}

	// Compose takes this one flag both before and after a command.
	hasDryRun := slices.ContainsFunc(all, func(f Flag) bool { return f.Name == "dry-run" })
	if strings.HasPrefix(c.Name, "compose ") && !hasDryRun {
		all = append(all, noDryRun.Each()...)
	}
	return all
}

// IsInColloid reports whether `colloid` has this command of Compose, with the same meaning. c may be nil.
func (c *Command) IsInColloid() bool { return c != nil && c.Treatment == Obeyed && c.InColloid == "" }

// shortNames has the commands that Docker has under two names, unless they differ only by the word container.
var shortNames = map[string]string{
	"container ls": "ps", "container list": "ps", "container remove": "rm", "container prune": "container prune",
	"image pull": "pull", "image tag": "tag", "image load": "load", "image import": "import",
	"image build": "build", "builder build": "build", "buildx build": "build", "buildx b": "build",
	"volume remove": "volume rm", "volume list": "volume ls", "checkpoint remove": "checkpoint rm", "checkpoint list": "checkpoint ls",
	"system events": "events",
}

// Canonical splits the words after Docker's own flags into one name for their command, and its arguments.
func Canonical(words []string) (name string, arguments []string) {
	if len(words) < 2 {
		return words[0], nil
	}

	pair := words[0] + " " + words[1]
	switch {
	case shortNames[pair] != "":
		return shortNames[pair], words[2:]
	case words[0] == "container":
		return words[1], words[2:]
	case Find(pair) != nil:
		return pair, words[2:]
	}
	return words[0], words[1:]
}
