package search

import (
	"embed"
	"fmt"
	"slices"
	"strings"
	"sync"

	"colloid.net/cli/compose"
	"colloid.net/internal/workload"
)

//go:embed testdata/*.yaml
var files embed.FS

var projects = []string{"shop", "blog"}

// spareName is the service that each file has, but only the event add-service applies.
const spareName = "search"

// service is a service or a job of the project, as the operator has last applied it.
type service struct {
	name      string // in the Compose file
	key       string
	image     string // in the Compose file
	spec      *workload.Spec
	revisions []uint64 // the instance digests that were applied, oldest first
	images    []string // of those revisions
	isBroken  bool     // spec has a program that crashes on every host
	wasBroken bool     // so has this version or an earlier one

	prerequisites []prerequisite
}

// prerequisite says that a revision must not start before a dependency has worked.
type prerequisite struct {
	revision   uint64
	dependency *service
	oldest     int // the first of the dependency's revisions that will do, as an index
}

// converted holds the result of convert for each project, which all cases share.
var converted sync.Map

// loadProject returns the services of a project for one case. Dependencies come first.
func loadProject(project string) (services []*service, spare *service, err error) {
	once, _ := converted.LoadOrStore(project, sync.OnceValues(func() ([]service, error) { return convert(project) }))
	originals, err := once.(func() ([]service, error))()

	for _, s := range originals {
		s.spec = new(*s.spec)
		s.spec.DependsOn = slices.Clone(s.spec.DependsOn)
		if s.name == spareName {
			spare = &s
		} else {
			services = append(services, &s)
		}
	}

	return services, spare, err
}

// convert converts a Compose file as `colloid apply` does.
func convert(project string) (services []service, err error) {
	text, err := files.ReadFile("testdata/" + project + ".yaml")
	if err != nil {
		return nil, err
	}

	p, err := compose.Open(compose.Options{Files: []string{"-"}, Input: text, SelfContained: true})
	if err != nil {
		return nil, err
	}

	blocks, _, err := p.Convert(nil)
	if err != nil {
		return nil, err
	}

	for _, block := range blocks {
		s := service{name: strings.TrimPrefix(block.Name, project+"-"), key: block.Key(), image: block.Spec.Image, spec: block.Spec}
		if s.hasVolumes() {
			s.spec.Replication = workload.ReplicationSync
		}
		services = append(services, s)
	}

	return services, nil
}

func (s *service) hasVolumes() bool { return len(s.spec.Volumes) > 0 }

// usesDatabase reports whether the program is of no use without the database.
func (s *service) usesDatabase() bool { return s.name == "web" || s.needsDatabase() }

// needsDatabase reports whether the program exits while the database is away.
func (s *service) needsDatabase() bool { return strings.Contains(s.image, "/bin/needs") }

func (s *service) setVersion(version int, isBroken bool) {
	image := s.image
	if isBroken {
		image = "programs.example/bin/crashes-" + s.name
	}

	s.spec.Image = fmt.Sprintf("%s:%d", image, version)
	s.isBroken = isBroken
	s.wasBroken = s.wasBroken || isBroken
}
