package link

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"colloid.net/cli/client"
	"colloid.net/cli/compose"
	"colloid.net/cli/docker/engine"
	"colloid.net/cli/docker/movedlist"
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
		if !slices.Contains([]string{"name", "id", "status", "health", "label", "ancestor"}, key) {
			return fmt.Errorf("Colloid cannot apply the filter %.40q\n  Use name, id, status, health, label or ancestor.", key)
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
	return true, nil
}

// labelSource finds the labels that Docker would have given a container. The cluster stores none, and the list of moved projects
// must not, because every user can read that list and a label can hold a password. It reads each file and image once.
type labelSource struct {
	runner *runner
	files  map[string]*compose.Project // by project; nil if it cannot be read
	images map[string]*engine.Image    // by name; nil if Docker lacks it
}

func newLabelSource(r *runner) *labelSource {
	return &labelSource{runner: r, files: map[string]*compose.Project{}, images: map[string]*engine.Image{}}
}

// find returns the value of a label, or nil if the container has no such label.
func (s *labelSource) find(project *movedlist.Project, c *movedlist.Container, image, name string) (*string, error) {
	own := map[string]string{
		engine.LabelProject: project.Name, engine.LabelService: c.Service, engine.LabelNumber: strconv.Itoa(c.Number),
		engine.LabelOneOff: "False", engine.LabelDirectory: project.Directory,
	}
	if value, exists := own[name]; exists {
		return &value, nil
	}
	if strings.HasPrefix(name, "com.docker.compose.") {
		return nil, fmt.Errorf("Colloid does not keep the label %.80s", name)
	}

	file := s.fileOf(project)
	if file == nil || !slices.Contains(file.AllServices(), c.Service) {
		return nil, fmt.Errorf("cannot read the labels of %s from a Compose file in %s\n"+
			"  If the file has another name, set COMPOSE_FILE in the project's .env.", c.Name, project.Directory)
	}
	if value, exists := file.Model().AllServices()[c.Service].Labels[name]; exists {
		return &value, nil
	}

	described := cmp.Or(s.imageOf(project, image), s.imageOf(project, c.Image))
	if described == nil {
		return nil, fmt.Errorf("cannot read the labels of the image %s, because Docker does not have it\n"+
			"  Pull or build that image with docker, or add the label %.80s to the service %s.", image, name, c.Service)
	}
	if value, exists := described.Config.Labels[name]; exists {
		return &value, nil
	}
	return nil, nil
}

func (s *labelSource) fileOf(project *movedlist.Project) *compose.Project {
	if _, isRead := s.files[project.Name]; !isRead {
		// The caller's variables may select the files of another project.
		environment := s.runner.Environment
		environment.Variable = func(name string) string {
			if strings.HasPrefix(name, "COMPOSE_") {
				return ""
			}
			return s.runner.Variable(name)
		}

		flags := client.ProjectFlags{Name: project.Name, Directory: project.Directory, Profiles: []string{"*"}}
		s.files[project.Name] = load(environment, flags, identity{})
	}
	return s.files[project.Name]
}

func (s *labelSource) imageOf(project *movedlist.Project, name string) *engine.Image {
	if _, isAsked := s.images[name]; !isAsked {
		docker := engine.New(project.Engine, s.runner.Variable, s.runner.app().AsRoot())
		s.images[name], _ = docker.Image(s.runner.ctx, name) // without an answer, find fails
	}
	return s.images[name]
}
