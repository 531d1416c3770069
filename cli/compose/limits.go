package compose

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"strings"

	"github.com/compose-spec/compose-go/v2/cli"
	"github.com/compose-spec/compose-go/v2/dotenv"
	"github.com/compose-spec/compose-go/v2/loader"
	"github.com/compose-spec/compose-go/v2/template"
	"github.com/compose-spec/compose-go/v2/types"
)

// compose-go takes time and memory without bound, so each input passes these limits before it gets there.
const (
	composeSizeMax   = 4 << 20
	variablesSizeMax = 1 << 20
	// expansionMax bounds all the text that variables and aliases produce in a project.
	expansionMax = 32 << 20
	// lineVariablesMax bounds the references in one line, for each of which compose-go scans the rest of the line.
	lineVariablesMax = 1000
	// referencesMax bounds how often include and extends name a file.
	referencesMax = 1000
)

var errExpansion = fmt.Errorf("variables and aliases produce more than %d MiB of text\n"+
	"  Look for values that repeat each other, as B=$A$A does.", expansionMax>>20)

// expansion counts the text that a project has produced.
type expansion struct {
	bytes int
	err   error // the first limit that was exceeded
}

// spend reports whether the project may produce some more text.
func (e *expansion) spend(text string) bool {
	e.bytes += len(text)
	if e.bytes > expansionMax && e.err == nil {
		e.err = errExpansion
	}
	return e.err == nil
}

// admit reports whether a text may be interpolated.
func (e *expansion) admit(text string) bool {
	if !e.spend(text) {
		return false
	}

	for line := range strings.Lines(text) {
		if strings.Count(line, "${")-strings.Count(line, "$${") > lineVariablesMax {
			e.err = fmt.Errorf("a line uses more than %d variables\n  Split the line.", lineVariablesMax)
			return false
		}
	}
	return true
}

// lookUp counts the values of variables. Past the limit they are empty, so that nothing grows further.
func (e *expansion) lookUp(lookup func(string) (string, bool)) func(string) (string, bool) {
	return func(name string) (string, bool) {
		value, isSet := lookup(name)
		if !e.spend(value) {
			return "", true
		}
		return value, isSet
	}
}

// install makes a load count its text. The caller checks e.err afterwards.
func (e *expansion) install(o *loader.Options) {
	if o.Interpolate == nil {
		return
	}

	substitute := o.Interpolate.Substitute
	o.Interpolate.Substitute = func(text string, variables template.Mapping) (string, error) {
		if !e.admit(text) {
			return "", e.err
		}

		result, err := substitute(text, e.lookUp(variables))
		if _, isInvalid := errors.AsType[*template.InvalidTemplateError](err); isInvalid {
			err = errInvalidTemplate
		}
		return result, err
	}
}

// readVariables reads files such as .env. A reference finds a variable in known first, and then in the earlier lines.
func (p *Project) readVariables(known types.Mapping, paths ...string) (types.Mapping, error) {
	variables := types.Mapping{}
	for _, path := range paths {
		if err := p.addVariables(variables, known, path, dotenv.DotEnv); err != nil {
			return nil, err
		}
	}
	return variables, nil
}

// addVariables is like readVariables for one further file.
func (p *Project) addVariables(variables, known types.Mapping, path, format string) error {
	e := &p.expansion
	lookup := e.lookUp(func(name string) (string, bool) {
		if value, isSet := known[name]; isSet {
			return value, true
		}
		return variables.Resolve(name)
	})

	text, err := p.readOnce(path, variablesSizeMax)
	if err != nil {
		return err
	}
	if bytes.IndexByte(text, 0) >= 0 {
		return fmt.Errorf("%s is not UTF-8 text\n  Save it as UTF-8. Windows PowerShell writes UTF-16.", path)
	}

	if e.admit(string(text)) {
		err = dotenv.ParseWithFormat(bytes.NewReader(text), path, variables, lookup, format)
	}
	if e.err != nil {
		return fmt.Errorf("%s: %w", path, e.err)
	}
	if err != nil {
		return withoutValues(path, err)
	}
	return nil
}

// withDotEnv is cli.WithDotEnv within the limits.
func (p *Project) withDotEnv(o *cli.ProjectOptions) error {
	variables, err := p.readVariables(o.Environment, o.EnvFiles...)
	o.Environment.Merge(variables)
	return err
}

func readAtMost(r io.Reader, name string, limit int) ([]byte, error) {
	text, err := io.ReadAll(io.LimitReader(r, int64(limit)+1))
	if len(text) > limit {
		return nil, fmt.Errorf("%s is larger than %d MiB\n  Move large values into files that the services mount.", name, limit>>20)
	}
	return text, err
}
