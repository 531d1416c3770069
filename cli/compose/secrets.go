package compose

import (
	"errors"
	"fmt"
	"regexp"

	"github.com/compose-spec/compose-go/v2/template"
)

// This file replaces the errors of compose-go that quote a value, which may be a password.

var errInvalidTemplate = errors.New("invalid interpolation format\n  Write $$ for a $ that begins no variable.")

// invalidLine matches the start of compose-go's syntax errors for a file of variables, which have no type.
var invalidLine = regexp.MustCompile(`\bline (\d+): `)

// withoutValues returns the failure to parse a file of variables as it may be shown.
func withoutValues(path string, err error) error {
	if _, isInvalid := errors.AsType[*template.InvalidTemplateError](err); isInvalid {
		return fmt.Errorf("%s: %w", path, errInvalidTemplate)
	}
	if match := invalidLine.FindStringSubmatch(err.Error()); match != nil {
		return fmt.Errorf("%s:%s: invalid line\n  Write NAME=VALUE, close each quote, and put a value of several lines in quotes.", path, match[1])
	}
	return err
}
