// Package keyword parses a host policy from a table of its keywords.
//
//	var keywords keyword.Table
//	keywords.Bool("delete", &policy.Delete)
//	keywords.Value("pool", policy.AddPool).Repeatable()
//	err := keywords.Parse(name, text)
//
// A keyword that is unknown is an error. So is one that occurs twice, unless it is repeatable. The errors of this package
// quote no arguments, because they become alarms that the whole cluster sees.
package keyword

import (
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"colloid.net/internal/secret"
	"colloid.net/internal/sizetext"
	"colloid.net/internal/timetext"
	"colloid.net/internal/workload/syntax"
)

// Table lists the keywords of a file or a block. The zero value has none.
type Table struct {
	// Secret keeps unknown keywords and the details of syntax errors out of errors too. Either may be a part of a password.
	Secret bool

	names   []string // in the order of declaration
	entries map[string]*Entry
}

// Entry is one keyword of a Table.
type Entry struct {
	set        func(*syntax.Statement) error
	repeatable bool
}

// Repeatable allows the keyword to occur more than once.
func (e *Entry) Repeatable() { e.repeatable = true }

// Parse applies the statements of a file. name is for positions. The error is a syntax.Errors.
func (t *Table) Parse(name string, text []byte) error {
	statements, err := syntax.Parse(name, text)
	if first, ok := errors.AsType[*syntax.Error](err); ok && t.Secret {
		return syntax.Errors{syntax.Errorf(first.Position, "invalid syntax: put values with special characters in double quotes")}
	}
	if err != nil {
		return err
	}

	return t.Apply(statements).Err()
}

// Apply applies statements, such as those of a block, and returns their problems.
func (t *Table) Apply(statements []syntax.Statement) (problems syntax.Errors) {
	seen := map[string]syntax.Position{}
	for _, s := range statements {
		if problems.Full() {
			break
		}

		entry := t.entries[s.Name]
		first, repeated := seen[s.Name]
		switch {
		case entry == nil && t.Secret:
			problems.Add(syntax.Errorf(s.Position, "unknown statement, expected %s", oneOf(t.names)))
		case entry == nil:
			problems.Add(syntax.Errorf(s.Position, "unknown statement %s, expected %s", s.Name, oneOf(t.names)))
		case repeated && !entry.repeatable:
			problems.Add(syntax.Errorf(s.Position, "%s is given twice, first at %v: remove one of them", s.Name, first))
		default:
			seen[s.Name] = s.Position
			for _, problem := range entry.apply(&s) {
				problems.Add(problem)
			}
		}
	}

	return problems
}

func (e *Entry) apply(s *syntax.Statement) syntax.Errors {
	err := e.set(s)
	if err == nil {
		return nil
	}
	if problems, ok := errors.AsType[syntax.Errors](err); ok {
		return problems
	}
	return syntax.Errors{syntax.Errorf(s.Position, "%s: %v", s.Name, err)}
}

// oneOf lists words as in "a, b or c".
func oneOf(words []string) string {
	last := len(words) - 1
	if last < 1 {
		return strings.Join(words, "")
	}
	return strings.Join(words[:last], ", ") + " or " + words[last]
}

// Statement declares a keyword of any shape. An error from set is prefixed with the statement's position and keyword,
// unless it is a syntax.Errors.
func (t *Table) Statement(name string, set func(*syntax.Statement) error) *Entry {
	if t.entries == nil {
		t.entries = map[string]*Entry{}
	}

	t.names = append(t.names, name)
	t.entries[name] = &Entry{set: set}
	return t.entries[name]
}

// Words declares a keyword with any number of arguments and no block.
func (t *Table) Words(name string, set func([]string) error) *Entry {
	return t.Statement(name, func(s *syntax.Statement) error {
		if s.Block {
			return errors.New("expected no block")
		}

		var words []string
		for _, word := range s.Arguments {
			words = append(words, word.Text)
		}
		return set(words)
	})
}

// Value declares a keyword with one argument.
func (t *Table) Value(name string, set func(string) error) *Entry {
	return t.Words(name, func(words []string) error {
		if len(words) != 1 {
			return errors.New("expected one value")
		}
		return set(words[0])
	})
}

// Bool declares a keyword whose argument is true or false.
func (t *Table) Bool(name string, field *bool) { t.Either(name, field, "true", "false") }

// Either declares a keyword whose argument names one of two behaviors. For a setting that is on or off, use Bool.
func (t *Table) Either(name string, field *bool, yes, no string) {
	t.Words(name, func(words []string) error {
		value := strings.Join(words, " ")
		*field = value == yes
		return Expect(value == yes || value == no, yes+" or "+no)
	})
}

// Text declares a keyword whose argument satisfies valid. expected describes such an argument.
func (t *Table) Text(name string, field *string, valid func(string) bool, expected string) {
	t.Value(name, func(value string) error {
		*field = value
		return Expect(valid(value), expected)
	})
}

// Password is like Text for an argument that is secret.
func (t *Table) Password(name string, field *secret.Text, valid func(string) bool, expected string) {
	t.Value(name, func(value string) error {
		*field = secret.Text(value)
		return Expect(valid(value), expected)
	})
}

// Choice declares a keyword whose argument is one of some words.
func (t *Table) Choice(name string, field *string, words ...string) {
	t.Text(name, field, func(value string) bool { return slices.Contains(words, value) }, oneOf(words))
}

// Duration declares a keyword whose argument is a duration from least to most, inclusive.
func (t *Table) Duration(name string, field *time.Duration, least, most time.Duration) {
	t.Value(name, func(value string) error {
		duration, err := timetext.ParseDuration(value)
		if err != nil || duration < least || duration > most {
			return fmt.Errorf("expected a duration from %s to %s, in ms, s, m, h or d", short(least), short(most))
		}
		*field = duration
		return nil
	})
}

// short formats a duration as in 1h instead of 1h0m0s.
func short(d time.Duration) string {
	return strings.NewReplacer("h0m0s", "h", "m0s", "m").Replace(d.String())
}

// Size declares a keyword whose argument is a size from least to most bytes, inclusive. Every size but 0 needs a unit.
func (t *Table) Size(name string, least, most int64, set func(bytes int64)) {
	t.Value(name, func(value string) error {
		bytes, ok := sizetext.Parse(value)
		if (!ok && value != "0") || bytes < least || bytes > most {
			return fmt.Errorf("expected a size from %s to %s, in kb, mb, gb or tb", sizetext.Format(least), sizetext.Format(most))
		}
		set(bytes)
		return nil
	})
}

// Number declares a keyword of t whose argument is a decimal number from least to most, inclusive.
func Number[N int | int64 | uint16 | uint32](t *Table, name string, field *N, least, most N) {
	t.Value(name, func(value string) error {
		number, err := strconv.ParseInt(value, 10, 64)
		if err != nil || number < int64(least) || number > int64(most) {
			return fmt.Errorf("expected a number from %d to %d", least, most)
		}
		*field = N(number)
		return nil
	})
}

// Expect returns nil if an argument is valid, and otherwise an error that says what was expected.
func Expect(valid bool, expected string) error {
	if valid {
		return nil
	}
	return errors.New("expected " + expected)
}
