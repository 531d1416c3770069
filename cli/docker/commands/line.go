package commands

import (
	"io"
	"slices"

	"github.com/spf13/pflag"
)

// Line has the flags and the arguments that follow a command.
type Line struct {
	*pflag.FlagSet
	Command *Command
}

// endsFlags lists the commands whose flags end at the first argument. The further words are another command's.
var endsFlags = []string{"docker", "compose", "compose exec", "compose run", "create", "exec", "run", "top"}

// Parse reads the words after the command. After an error, the line has the flags that came before it.
//
// A flag that Docker does not take is an error, even if the CLI has it. A sudo rule that ends in a wildcard relies on that, or its
// user could have root read any file.
func (c *Command) Parse(arguments []string) (Line, error) {
	set := pflag.NewFlagSet(c.Name, pflag.ContinueOnError)
	set.SetOutput(io.Discard)
	set.SetInterspersed(!slices.Contains(endsFlags, c.Name))
	set.ParseErrorsAllowlist.UnknownFlags = c.Treatment == Passed // Docker judges them

	for _, f := range c.EachFlag() {
		if f.TakesValue {
			set.StringArrayP(f.Name, f.Shorthand, nil, "")
		} else {
			set.BoolP(f.Name, f.Shorthand, false, "")
		}
	}

	help := "h"
	if set.ShorthandLookup(help) != nil {
		help = ""
	}
	set.BoolP("help", help, false, "")
	return Line{set, c}, set.Parse(arguments)
}

// IsSet reports whether a flag without a value is on.
func (l Line) IsSet(flag string) bool {
	isSet, _ := l.GetBool(flag) // false for a flag that the command lacks
	return isSet
}

// Values returns all values of a flag that takes one.
func (l Line) Values(flag string) []string {
	if f := l.Lookup(flag); f != nil {
		return valuesOf(f)
	}
	return nil
}

func valuesOf(f *pflag.Flag) []string {
	if list, isList := f.Value.(pflag.SliceValue); isList {
		return list.GetSlice()
	}
	return []string{f.Value.String()}
}

// Value returns the last value of a flag, or "".
func (l Line) Value(flag string) string {
	values := l.Values(flag)
	if len(values) == 0 {
		return ""
	}
	return values[len(values)-1]
}

// Repeat returns the named flags that are set, as --NAME=VALUE. Without names, it returns all flags that are set. It omits empty
// values, which Docker treats as unset.
func (l Line) Repeat(names ...string) (words []string) {
	l.Visit(func(f *pflag.Flag) {
		if len(names) > 0 && !slices.Contains(names, f.Name) {
			return
		}

		for _, value := range valuesOf(f) {
			if value != "" {
				words = append(words, "--"+f.Name+"="+value)
			}
		}
	})
	return words
}

// FlagWith returns a flag of the line that has a treatment, or nil. A flag that is turned off does not count.
func (l Line) FlagWith(treatment Treatment) *Flag {
	for _, f := range l.Command.EachFlag() {
		isOn := f.TakesValue || l.IsSet(f.Name)
		if f.Treatment == treatment && l.Changed(f.Name) && isOn {
			return &f
		}
	}
	return nil
}
