package link

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"

	"colloid.net/cli/docker/commands"
)

// psFilters has the values of `docker ps --filter` by their keys.
type psFilters map[string][]string

func filtersOf(arguments []string) psFilters {
	filters := psFilters{}
	for _, argument := range arguments {
		key, value, _ := strings.Cut(argument, "=")
		key = strings.ToLower(strings.TrimSpace(key))
		filters[key] = append(filters[key], strings.TrimSpace(value))
	}
	return filters
}

// imageID matches what Docker takes for the ID of an image. Colloid's images have other IDs.
var imageID = regexp.MustCompile(`^(sha256:)?[0-9a-f]{12,64}$|@sha256:`)

// check returns an error if Colloid cannot apply one of the filters.
func (f psFilters) check() error {
	for _, key := range slices.Sorted(maps.Keys(f)) {
		if !slices.Contains(strings.Fields(commands.PsFilters), key) {
			return fmt.Errorf("Colloid cannot apply the filter %.40q\n  The filters are %s.", key, commands.PsFilters)
		}
	}
	if slices.ContainsFunc(f["ancestor"], imageID.MatchString) {
		return errors.New("Colloid cannot find containers by the ID or the digest of their image\n  Give the filter ancestor the image's name.")
	}
	return nil
}

// pass reports whether a container passes all filters but those for its name. As in Docker, the container needs every label, and
// one value of each other key.
func (f psFilters) pass(row psRow) (bool, error) {
	image, _, _ := strings.Cut(row.Image(), "@")
	matchers := map[string]func(string) bool{
		"id":       func(value string) bool { return value == row.ID() },
		"status":   func(value string) bool { return value == row.State() },
		"health":   func(value string) bool { return value == cmp.Or(row.state.Health, "none") },
		"ancestor": func(value string) bool { return normalized(value) == normalized(image) },
	}
	for key, matches := range matchers {
		if len(f[key]) > 0 && !slices.ContainsFunc(f[key], matches) {
			return false, nil
		}
	}

	for _, filter := range f["label"] {
		name, wanted, hasValue := strings.Cut(filter, "=")
		value, err := row.label(name)
		if value == nil || (hasValue && *value != wanted) {
			return false, err
		}
	}
	if len(f["volume"]) == 0 {
		return true, nil
	}

	mounts, err := row.mounts()
	return slices.ContainsFunc(mounts, func(m mount) bool {
		return slices.Contains(f["volume"], cmp.Or(m.Name, m.Source)) || slices.Contains(f["volume"], m.Destination)
	}), err
}
