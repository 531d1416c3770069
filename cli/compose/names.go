package compose

import (
	"errors"
	"slices"
	"strings"

	"github.com/compose-spec/compose-go/v2/types"
	"go.yaml.in/yaml/v4"
)

// errNeedsSchema ends an attempt to load a project without Compose's schema.
var errNeedsSchema = errors.New("the file has to be validated")

// openWithoutSchema implements Options.MaySkipSchema. It returns nil for a project that is in any doubt, so that the usual path
// reports the cause.
func openWithoutSchema(o Options) (p *Project) {
	// compose-go relies on the schema for the types of values, and panics at a list where it expects a map.
	defer func() { _ = recover() }()

	if p, err := openProject(o); err == nil && p.Spelling != "" {
		return p
	}
	return nil
}

// hasDoubtfulName reports whether `name` may be misspelt or malformed, which would select the project of the directory instead.
func hasDoubtfulName(document map[string]any, files []types.ConfigFile) bool {
	for _, file := range files {
		if yaml.Unmarshal(file.Content, new(struct{ Name string })) != nil {
			return true
		}
	}

	known := []string{"name", "version", "services", "volumes", "networks", "secrets", "configs"}
	for key := range document {
		if !slices.Contains(known, key) && !strings.HasPrefix(key, "x-") {
			return true
		}
	}
	return false
}
